set -x
start_hosts 1 2 3
install_althing 1 2 3
mkdir in
for n in {1..24}; do seq $n 9999 >in/$n; done
cp -a in local
gzip -k local/*

# The tasks after the eighth wait for a file that all hosts see.
zip() {
    exec althing run zip -S h1,h2,h3,h4 -j2 --lease 5s --reconnect 1s --trc {}.gz -- \
        'until [ {#} -le 8 ] || [ -e /srv/go ]; do sleep 0.2; done; gzip -k {}; echo {}' ::: in/*
}
works() { on "$1" pgrep -f /srv/go >/dev/null; }
is_quiet() { ! on "$1" pgrep -f 'althing|/srv/go' >/dev/null; }
names=$(printf '%s\n' in/*)
zip 2>log &
trap 'cat log' EXIT

: An unreachable host is named, and joins when it is up.
eventually grep -q 'cannot reach h4' log
start_hosts 4
for n in 1 2 3 4; do eventually works $n; done
eventually eval '[ "$(ls in | grep -c gz)" = 8 ]'

: A host dies, and another is cut off for a while.
kill_host 1
ip link set v2 down
eventually grep -q 'lost h1' log
eventually grep -q 'lost h2' log
eventually is_quiet 2
ip link set v2 up
eventually works 2

: The workers end with a killed submitter.
kill -9 %zip
for n in 2 3 4; do eventually is_quiet $n; done

: The same line continues, although its pattern now matches the returned files too.
returned=$(stat -c '%i %n' in/*.gz)
touch /srv/go
[ "$(zip)" = "$names" ]
diff -r in local
[ "$(stat -c '%i %n' in/*.gz | grep -cxF "$returned")" = 8 ]

: An input that kills its worker fails alone.
exits 1 althing run poison -S h3 -j2 -- '[ {} != 2 ] || kill -9 $PPID; sleep 0.3; echo {}' ::: 1 2 3 >rest
[ "$(cat rest)" = $'1\n3' ]

: Blocks and tasks with resources outlast the same three faults.
start_hosts 1
install_althing 1
seq 200000 >numbers
hold='touch /tmp/$ALTHING_JOB; until [ {#} -le 2 ] || [ -e /srv/again ]; do sleep 0.2; done'
hosts='-S 8/h1,8/h2,8/h3,8/h4 --lease 5s --reconnect 1s'
count() { exec althing run count $hosts -j1 --pipepart -a numbers --block 100k --reduce cksum -- "$hold; cat"; }
sweep() { exec althing run sweep $hosts --cores 4 -- "$hold; echo {}" ::: {1..12}; }
count 2>log &
sweep 2>other &
for n in 1 2 3 4; do eventually on $n test -e /tmp/count -a -e /tmp/sweep; done
kill_host 4
ip link set v2 down
for file in log other; do eventually grep -q 'lost h2' $file; done
kill -9 %count %sweep
ip link set v2 up
touch /srv/again
[ "$(count)" = "$(cksum <numbers)" ]
[ "$(sweep)" = "$(seq 12)" ]

: Ctrl-C also ends the writer of a stream, whose last piece must not become a block.
set -m
env --default-signal sh -c "printf '1\n2\n3'; sleep 999" | env --default-signal althing run stream -S h1 --pipe -N1 -- cat >seen &
set +m
eventually grep -qx 2 seen
kill -INT -- "-$(ps -o pgid= $! | xargs)"
exits 130 wait $!
[ "$(printf '1\n2\n33\n' | althing run stream -S h1 --pipe -N1 -- cat | xargs)" = '1 2 33' ]

set -x
start_hosts 1 2 3 4
install_althing 1 2 3
on 2 sh -c 'echo "printf welcome" >/home/me/.bashrc'
hosts=h1,h2,h3,h4

: A host that lacks the program gets it once, over its one connection.
logins=$(on 4 grep -c Accepted /run/sshd.log)
[ "$(althing run first -S h4 -N0 -- hostname ::: 1 2)" = $'h4\nh4' ]
[ "$(received 4)" -lt $(($(wc -c </srv/althing) / 2)) ]
[ "$(on 4 grep -c Accepted /run/sshd.log)" = $((logins + 1)) ]

# Runs a job whose tasks print their host and their bytes to standard error.
measured() {
    local before=(0 $(for n in 1 2 3 4; do received $n; done))
    exits 0 "$@"
    for n in 1 2 3 4; do
        own=$(awk -v host=h$n '$1 == host { sum += $2 } END { print sum + 0 }' said)
        [ $(($(received $n) - before[n])) -le $((own * 12 / 10 + 20000)) ]
    done
    [ "$(grep -o '^h[1-4]' said | sort -u | wc -l)" -gt 1 ]
}

: Convert files.
mkdir in
for name in {1..21} "it's \$(a) b" $'new\nline' $'\xff'; do head -c 500000 /dev/urandom >"in/$name"; done
cp -a in local
gzip -k local/*
measured althing run zip -S $hosts -j1 --trc {}.gz -- 'sleep 0.3; gzip -k {}; echo $HOSTNAME $(cat in/*[^z] | wc -c) >&2' ::: in/*
[ "$(grep -c ' 500000$' said)" = 24 ]
diff -r in local

: Count over one log.
seq 1500000 >log
measured althing run count -S $hosts -j1 --pipepart -a log --block 500k --reduce "awk '{ s += \$1 } END { print s }'" \
    -- 'sleep 0.3; read lines bytes < <(wc -lc); echo $lines; echo $HOSTNAME $bytes >&2' >sum
[ "$(cat sum)" = 1500000 ]
grep 'there is no folder' said
althing run copy -S $hosts,: --pipe -- cat <log | cmp - log

: Sweep, with four of eight cores for each task.
printf '\xef\xbb\xbf# cores/host\r\n8/h1\r\n\r\n8/h2\r\n2/h3\r\n' >list
exits 0 althing run sweep --slf list --cores 4 -- 'sleep 1; echo {%} $OMP_NUM_THREADS' ::: {1..8} >slots
[ "$(sort -u slots)" = $'1 4\n2 4' ]
grep 'h3 .*--cores 4 does not fit' said

: Sent and common files need no port.
mkdir app
echo sent >app/text
printf '#!/bin/sh\ncat text "$1" >"out/$1"\n' >tool
chmod +x tool
althing run both -S h1 --send app --basefile tool --trc out/{} -- ./tool ::: sum
[ "$(cat out/sum)" = $'sent\n1500000' ]
[ -z "$(for n in 1 2 3 4; do on $n find /tmp -type f; done)" ]

: A setup command has the functions of a login, and gives its variables to the tasks.
on 3 sh -c 'echo "module() { export LOADED=\$2; echo noise; cat; }" >/home/me/.profile'
[ "$(althing run loaded -S h3 --setup "module load 'a tool'" -- printenv ::: LOADED)" = 'a tool' ]
for setup in 'ls absent' 'ls absent; exit 0'; do
    exits 1 althing run unloaded -S h3 --setup "$setup" -- true ::: 1
    grep 'setup has failed: .*absent' said
done

: Another program takes the place of ssh.
[ "$(althing run entered --ssh 'nsenter --uts --target' -S "$(first_process 3)" -N0 -- hostname ::: 1)" = h3 ]

: The run uses the master connection of its user, and never becomes that.
shared="ssh -F $PWD/config"
{ cat ~/.ssh/config; printf '%s\n' 'ControlMaster auto' 'ControlPath /srv/master'; } >config
althing run guest --ssh "$shared" -S h1 -N0 -- test ! -e /srv/master ::: 1
$shared -fN h1
logins=$(on 1 grep -c Accepted /run/sshd.log)
althing run rider --ssh "$shared" -S h1 -- true ::: 1
[ "$(on 1 grep -c Accepted /run/sshd.log)" = "$logins" ]
$shared -O exit h1

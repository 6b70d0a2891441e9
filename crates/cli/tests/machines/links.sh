set -x
start_hosts 1 2
install_althing 1 2
trap 'cat log' EXIT

# Each task notes its start and its end, and waits for a file in between.
start() {
    rm -rf /srv/t
    install -d -m 777 /srv/t
    exec env --default-signal althing run -S h1,h2 -j2 --lease "${lease:-3s}" "$@" -- \
        'echo {} >>/srv/t/began; until [ -e /srv/t/go ]; do sleep 0.2; done; seq {}00000; echo {} >>/srv/t/ended' \
        ::: 1 2 3 4 >out 2>log
}
have() { [ "$(wc -l <"/srv/t/$1")" = "$2" ]; } 2>/dev/null
is_quiet() { ! on "$1" pgrep -f 'althing|/srv/t/go' >/dev/null; }
require_one_start_each() {
    wait "$run"
    have began 4
    [ "$(cksum <out)" = "$(for n in 1 2 3 4; do seq ${n}00000; done | cksum)" ]
    for n in 1 2; do eventually is_quiet $n; done
    rm -r /srv/t
}
begin() {
    start "$@" &
    run=$!
    eventually have began 4
}

: Tasks end while their link is cut, and neither a task nor the setup starts twice.
begin --setup 'mkdir /tmp/once'
ip link set v1 down
eventually grep -q 'h1 is silent' log
touch /srv/t/go
eventually have ended 4
ip link set v1 up
require_one_start_each

: The submitter sleeps for several leases.
begin
kill -STOP $run
sleep 10
kill -CONT $run
eventually eval '[ "$(on 1 pgrep -fc attach-to-tasks)" = 1 ]'
touch /srv/t/go
require_one_start_each

: A connection is closed on its way.
lease=30s begin
pkill -9 -P $run ssh
for n in 1 2; do eventually on $n pgrep -f attach-to-tasks; done
touch /srv/t/go
require_one_start_each

: Work ends with the grace time, and the tasks go to the other host.
begin --reconnect 2s
ip link set v1 down
eventually grep -q 'lost h1.*silent for 2s' log
eventually is_quiet 1
touch /srv/t/go
wait $run
have ended 4
ip link set v1 up
rm -r /srv/t

: The same line ends the commands that an interrupted run could not reach, before it starts its own.
begin
ip link set v1 down
eventually grep -q 'h1 is silent' log
kill -INT $run
exits 130 wait $run
grep 'has not reached h1' log
ip link set v1 up
rm -r /srv/t
begin
touch /srv/t/go
wait $run
eventually is_quiet 1
have ended 4
rm -r /srv/t

: So does a run that ends before it takes the host for silent. No other host starts meanwhile.
lease=20s begin
ip link set v1 down
sleep 2
kill -INT $run
exits 130 wait $run
grep 'has not reached h1' log
ip link set v1 up
rm -r /srv/t
lease=20s start --setup '[ $(hostname) = h2 ] || { sleep 3; cp /srv/t/began /srv/t/early || true; }' &
run=$!
eventually have began 4
[ ! -e /srv/t/early ]
touch /srv/t/go
require_one_start_each

: Ctrl-C ends the work at once, where a closed connection would leave it a third of a lease.
lease=1h begin --reconnect 1h
kill -INT $run
exits 130 wait $run
for n in 1 2; do eventually is_quiet $n; done
rm -r /srv/t
lease=1h begin
touch /srv/t/go
require_one_start_each

: Three deaths of the submitter fail no task.
for _ in 1 2 3; do
    begin --reconnect 1h
    kill -KILL $run
    exits 137 wait $run
    for n in 1 2; do eventually is_quiet $n; done
    rm -r /srv/t
done
begin
touch /srv/t/go
require_one_start_each

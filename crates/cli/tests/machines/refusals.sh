set -x
start_hosts 1 2
install_althing 1

: A refused login and an unknown key are not tried again.
exits 1 althing run login -S nobody-else@h1,10.79.0.11 -- echo ::: a
grep 'nobody-else@h1 .*Permission denied' said
grep '10.79.0.11 .*Host key verification failed' said
[ "$(on 1 grep -c '^Invalid user' /run/sshd.log)" = 1 ]
[ "$(althing run login -S nobody-else@h1,h1 -- echo ::: a)" = a ]

: A host with an older C library is sent nothing.
on 2 sh -c 'printf "#!/bin/sh\necho glibc 2.12\n" >/run/getconf; chmod +x /run/getconf'
on 2 mount --bind /run/getconf /usr/bin/getconf
exits 1 althing run old -S h2 -- echo ::: a
grep 'it has glibc 2.12, and this build needs 2\.' said
[ "$(received 2)" -lt 100000 ]
on 2 umount /usr/bin/getconf

: A home without room for the program leaves it to the temporary folder, also without gzip.
on 2 mount -o remount,size=1m /home
on 2 mount --bind /dev/null "$(command -v gzip)"
[ "$(althing run home -S h2 -- echo ::: a)" = a ]
eventually eval '[ -z "$(on 2 find /tmp /home -name althing -type f)" ]'
on 2 mount -o remount,size=1m /tmp
exits 1 althing run home --replace -S h2 -- echo ::: a
grep 'cannot bring this program there.*No space' said
install_althing 2

: A full disk on a host fails only what fits nowhere.
for n in 1 2 3 4; do head -c 600k /dev/urandom >f$n; done
head -c 2M /dev/zero >large
exits 1 althing run room -S 3/h2 --transfer --cleanup -- 'sleep 0.2; wc -c <{}' ::: large f?
grep '4 done, 1 failed' said
grep 'cannot store "large".*No space' said
althing run room -S h1,h2 --resume-failed --transfer --cleanup -- 'sleep 0.2; wc -c <{}' ::: large f?

: A full disk here stops the run, which then continues.
mkdir out
mount -t tmpfs -o size=1500k tmpfs out
copy() { althing run back -S 1/h1 --trc out/{} -- 'cp {} out; echo {} >>~/ran' ::: f?; }
exits 1 copy
grep 'cannot return "out/f3".*No space' said
[ ! -e out/f3 ]
mount -o remount,size=9m out
copy
[ "$(cat out/* | cksum)" = "$(cat f? | cksum)" ]
[ "$(ls -A out | wc -l) $(on 1 grep -c 'f[12]' /home/me/ran)" = '4 2' ]

: A host that joins late does not get another version of a common file.
echo 1 >setting
on 2 sh -c 'echo "until [ -e /srv/late ]; do sleep 0.2; done" >/home/me/.bashrc'
althing run late -S h1,h2 -j1 -N0 --cleanup --basefile setting -- \
    'touch ~/began; until [ -e /srv/go ]; do sleep 0.2; done; cat setting' ::: a b >seen 2>log &
eventually on 1 test -e /home/me/began
echo 22 | tee setting >/srv/late
eventually grep -q 'h2 .*has changed' log
touch /srv/go
wait $!
[ "$(cat seen)" = $'1\n1' ]

: The tasks of a host whose disk hangs run elsewhere.
on 2 install -d -m 777 /tmp/disk /tmp/behind
on 2 bindfs /tmp/behind /tmp/disk
althing run hung -S h1,h2 -j1 --lease 3s --tmpdir /tmp/disk --trc {}.out -- \
    'touch ~/waits; until [ -e /srv/hung ]; do sleep 0.2; done; cp {} {}.out' ::: f1 f2 2>log &
eventually on 2 test -e /home/me/waits
disk=$(on 2 pgrep bindfs)
on 2 kill -STOP "$disk"
touch /srv/hung
wait $!
on 2 kill -CONT "$disk"
grep 'lost h2.*does not answer' log
cmp f2 f2.out

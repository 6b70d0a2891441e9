#!/usr/bin/env bash
# hosts.sh ALTHING SCRIPT [FOLDER...]: runs a bash script on the host h0 of a private network, with the
# functions below. The folders appear as /srv/1, /srv/2 and so on.
# Each host has its own processes, /home and /tmp. Everything ends with the script. Needs root.
set -euo pipefail
if [ $$ != 1 ]; then
    exec unshare --net --mount --uts --pid --kill-child --mount-proc env -i HOME=/home/root \
        PATH="/run/bin:$PATH:/usr/sbin:/sbin" bash "$0" "$@"
fi

# Starts these hosts, from 1 to 4, with sshd. They lack Althing.
start_hosts() {
    local n
    for n; do
        ip netns del "h$n" 2>/dev/null && ip link del "v$n" 2>/dev/null || true
        ip netns add "h$n"
        ip link add "v$n" type veth peer name eth0 address "02:00:00:00:00:0$n" netns "h$n"
        ip link set "v$n" master hub up
        nsenter --net="/run/netns/h$n" unshare --mount --uts --pid --kill-child --mount-proc bash -ec "
            hostname h$n; ip link set lo up; ip address add 10.79.0.1$n/24 dev eth0; ip link set eth0 up
            $(declare -f own_disks); own_disks
            /usr/sbin/sshd -f /dev/null -h /srv/key -o AuthorizedKeysFile=/srv/key.pub \
                -o PasswordAuthentication=no -o MaxSessions=100 -E /run/sshd.log
            while :; do sleep 1000; done" </dev/null &>/dev/null &
        echo $! >"/srv/h$n.pid"
        disown
    done
    for n; do
        eventually ssh -nq "h$n" true
    done
}

# Runs a command as root on a host.
on() {
    nsenter --net --mount --uts --pid --target "$(first_process "$1")" "${@:2}"
}

install_althing() {
    local n
    for n; do
        on "$n" sh -c 'mkdir -p /home/me/.local/bin; ln -s /srv/althing /home/me/.local/bin'
    done
}

# As after a power failure, the host answers nothing.
kill_host() {
    ip link set "v$1" down
    kill -9 "$(first_process "$1")"
}

# Prints the bytes that a host has received.
received() {
    awk -v link="v$1:" '$1 == link { print $10 }' /proc/net/dev
}

# Makes the four running hosts a cluster. Each node has 2 cores with 2 threads each, and 2 GPUs.
start_slurm() {
    local n munge='mkdir /run/munge; munged -f --key-file /srv/munge --log-file /run/m --seed-file /run/s'
    export SLURM_CONF=/srv/slurm.conf
    printf '%s\n' ClusterName=t SlurmctldHost=h0 StateSaveLocation=/run/state SlurmdSpoolDir=/run/spool \
        SlurmctldLogFile=/run/slurm.log SlurmdLogFile=/run/slurm.log ProctrackType=proctrack/linuxproc \
        SelectType=select/cons_tres SlurmdParameters=config_overrides SchedulerParameters=batch_sched_delay=0 \
        SlurmctldPidFile=/run/slurmctld.pid GresTypes=gpu SelectTypeParameters=CR_Core_Memory DefMemPerCPU=500 \
        'NodeName=h[1-4] CoresPerSocket=2 ThreadsPerCore=2 RealMemory=4000 Gres=gpu:2' \
        'PartitionName=p Nodes=ALL Default=YES' >$SLURM_CONF
    for n in 0 1; do mknod /srv/gpu$n c 1 3; done
    echo 'Name=gpu File=/srv/gpu[0-1]' >/srv/gres.conf
    (umask 77; head -c 128 /dev/urandom >/srv/munge)
    sh -ec "$munge; slurmctld"
    for n in 1 2 3 4; do
        on $n sh -ec "$munge; mkdir -p /run/spool /home/root/work; slurmd"
    done
    eventually eval '[ "$(sinfo -h -t idle -o %D)" = 4 ]'
}

eventually() {
    local - end=$((SECONDS + 120))
    set +x
    until "$@"; do
        [ $SECONDS -lt $end ] || return 1
        sleep 0.2
    done
}

# Runs a command that must exit with this code. Its standard error goes to the file `said`.
exits() {
    local code=0
    "${@:2}" 2>said || code=$?
    cat said >&2
    [ $code = "$1" ]
}

first_process() {
    pgrep --parent "$(cat "/srv/h$1.pid")"
}

own_disks() {
    for folder in /run /home /tmp; do
        mount -t tmpfs -o mode=755 tmpfs $folder
    done
    chmod 1777 /tmp
    mkdir -p /run/sshd /home/me
    chown me /home/me
}

# All hosts see /srv.
mount -t tmpfs -o mode=755 tmpfs /srv
touch /srv/althing
mount --bind "$1" /srv/althing
cp "$2" /srv/script
for n in $(seq 3 $#); do
    mkdir "/srv/$((n - 2))"
    mount --bind "${!n}" "/srv/$((n - 2))"
done
printf '%s\n' 'root:*:0:0::/home/root:/bin/bash' 'me:*:1000:1000::/home/me:/bin/bash' \
    'sshd:*:100:65534::/run/sshd:/bin/false' 'nobody:*:65534:65534::/:/bin/false' >/srv/passwd
(echo 127.0.0.1 localhost; printf '10.79.0.1%s h%s\n' 0 0 1 1 2 2 3 3 4 4) >/srv/hosts
mount --bind /srv/passwd /etc/passwd
mount --bind /srv/hosts /etc/hosts
own_disks
hostname h0
ip link set lo up
ip link add hub address 02:00:00:00:00:00 up type bridge
ip address add 10.79.0.10/24 dev hub
mkdir -p /run/bin ~/.ssh ~/work
ln -s /srv/althing /run/bin
ssh-keygen -q -t ed25519 -N '' -f /srv/key
printf '%s\n' 'User me' 'IdentityFile /srv/key' 'KexAlgorithms curve25519-sha256' >~/.ssh/config
echo "h1,h2,h3,h4 $(cat /srv/key.pub)" >~/.ssh/known_hosts
cd ~/work
source /srv/script

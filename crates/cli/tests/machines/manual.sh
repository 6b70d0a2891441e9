# Runs the blocks of the manual in /srv/1. It interrupts each job once, and then types its line again.
set -x
trap 'cat /srv/log' EXIT

# Each program of a job notes its task. All but the first wait for a file.
mount -t tmpfs -o mode=755 tmpfs /usr/local/bin
PATH=/usr/local/bin:$PATH
ln -s /srv/althing /usr/local/bin
hold() {
    cat >"$1" <<END
#!/bin/sh
if [ -n "\$ALTHING_SEQ" ]; then
    echo \$ALTHING_SEQ >>/srv/t/began
    mkdir /srv/t/first 2>/dev/null && echo \$ALTHING_SEQ >/srv/t/first/task
    until [ "\$(cat /srv/t/first/task)" = \$ALTHING_SEQ -o -e /srv/t/go ]; do /bin/sleep 0.2; done 2>/dev/null
fi
exec $2 "\$@"
END
    chmod +x "$1"
}
for program in gzip factor sleep; do hold /usr/local/bin/$program "$(command -v $program)"; done
hold /usr/local/bin/python "$(command -v sh)"

start_hosts 1 2 3 4
start_slurm
scontrol create PartitionName=short Nodes=ALL
on 3 /usr/sbin/sshd -p 2222 -f /dev/null -h /srv/key -o AuthorizedKeysFile=/srv/key.pub
for n in 1 2; do
    printf '%s\n' "Host gpu$n" "HostName h$n" >>~/.ssh/config
    on $n sh -c 'echo "export ALTHING_CORES=4 ALTHING_MEMORY=16G CUDA_VISIBLE_DEVICES=0" >/home/me/.bashrc'
done

install -d -m 777 /srv/work
cd /srv/work
mkdir monday tuesday reads
for n in 1 2 3; do seq ${n}000 | tee monday/$n tuesday/$n >reads/$n.fq; done
seq 1001 1005 >numbers.txt
printf '%s\n' h1 h2 >hosts.txt
echo 'echo "$2" >model' >train.py
hold align 'wc -l'

has_result() { althing job list -o json "$@" 2>/dev/null | grep -q '"done": *1\b'; }
begin() {
    rm -rf /srv/t
    install -d -m 777 /srv/t
    install -m 666 /dev/null /srv/t/began
}
first_ran_once() { [ "$(grep -cxf /srv/t/first/task /srv/t/began)" = 1 ]; }

type_job() {
    begin
    XDG_STATE_HOME=$(mktemp -d)
    export XDG_STATE_HOME
    set -m
    env --default-signal bash -c "$1" >/dev/null 2>/srv/log &
    set +m
    eventually has_result
    kill -INT -- -$!
    exits 130 wait $!

    touch /srv/t/go
    [[ $1 == *'!= 42'* ]] && code=1 || code=0
    exits $code bash -c "$1" >/dev/null
    first_ran_once
}

submit_script() {
    begin
    job=$(sbatch --parsable -o /srv/log "$1")
    eventually has_result --engine 'sqlite:align.db?accept=network-file'
    scancel "$job"
    eventually eval '[ -z "$(squeue -h)" ]'

    touch /srv/t/go
    sbatch --wait -o /srv/log "$1"
    first_ran_once
}

for block in /srv/1/*; do
    grep -q '^#SBATCH' "$block" && { submit_script "$block"; continue; }
    while read -r line <&3; do
        if [[ $line == *'althing run'* ]]; then type_job "$line"; else bash -c "$line"; fi
    done 3<"$block"
done

[ "$(echo monday/*.gz tuesday/*.gz)" = "$(echo {monday,tuesday}/{1,2,3}.gz)" ]
[ "$(sort runs/*/model | xargs)" = '0.001 0.01 0.1' ]

set -x
start_hosts 1 2 3 4
start_slurm
is_free() { [ -z "$(squeue -h)" ]; }
runs() { [ "$(squeue -h -s -o %j | grep -cx althing)" = "$1" ]; }
trap 'cat log; squeue' EXIT

: One option uses all nodes of an allocation, and binary files pass through srun.
for n in 1 2 3 4; do head -c 1M /dev/urandom >f$n; done
salloc -N4 --ntasks-per-node=2 althing run inside --slurm --cores 2 --trc {}.copy -- \
    'cp {} {}.copy; touch /srv/at-$HOSTNAME; until ls /srv/at-h{1..4} &>/dev/null; do sleep 0.2; done' ::: f?
[ "$(cat f?.copy | cksum)" = "$(cat f? | cksum)" ]

: The steps of tasks run on their own nodes, and at the same time.
salloc -N2 --exclusive althing run steps --slurm -j2 -N0 -- \
    'export HOME_NODE=$HOSTNAME; srun bash -c "[ \$HOSTNAME = \$HOME_NODE ] && touch /srv/step-\$ALTHING_SEQ &&
        until ls /srv/step-{1..4} &>/dev/null; do sleep 0.2; done"' ::: {1..4}

: A run that outlives its allocation ends.
job=$(sbatch --parsable -N2 -o /dev/null --wrap 'sleep 999')
eventually eval '[ "$(squeue -h -t R -o %i)" = $job ]'
SLURM_JOB_ID=$job althing run outlived --slurm -- sleep ::: 999 2>log &
eventually runs 2
scancel "$job"
exits 1 wait $!
grep 'its allocation has ended' log

: Each granted GPU gets a task, however the allocation has asked for it.
for request in '--gpus=4 --exclusive' '-n4 --gpus-per-task=1' '--gres=gpu:2 -c2 --mem-per-gpu=1G'; do
    salloc -N2 $request althing run gpus --replace --slurm --gpus 1 -N0 -- \
        'touch /srv/seen-$HOSTNAME-$CUDA_VISIBLE_DEVICES; until [ $(ls /srv | grep -c seen) = 4 ]; do sleep 0.2; done' ::: {1..4}
    rm /srv/seen-*
done

: A worker has its own options, also when it is submitted from an allocation.
salloc --gpus=1 --mem-per-gpu=1G althing run hint --sbatch '-c 2 --hint=nomultithread --mem 1G' -- true ::: a
althing run whole --sbatch --exclusive --memory 3G -- true ::: a

: A batch script keeps its job on the shared disk, so a second submission runs nothing again.
mkdir /srv/shared
cat >batch <<'END'
#!/bin/sh
#SBATCH --nodes=4 --exclusive
#SBATCH --dependency=singleton
export ALTHING_ENGINE='sqlite:align.db?accept=network-file'
/srv/althing run align --slurm --cores 4 -- 'echo {} >>ran' ::: a b c d
END
sbatch --chdir /srv/shared batch
sbatch --chdir /srv/shared --wait batch
[ "$(sort /srv/shared/ran | xargs)" = 'a b c d' ]

: A job outlasts scancel, which costs no attempt.
althing run outside --sbatch '-c 2' --workers 3 --idle 2s -- \
    'touch /srv/in-$SLURM_JOB_ID; until [ -e /srv/go-{} ]; do sleep 0.2; done; echo {} $ALTHING_ATTEMPT' ::: {1..8} >out 2>log &
eventually runs 3
victim=$(squeue -h -t R -o %i | tail -n 1)
eventually [ -e "/srv/in-$victim" ]
scancel "$victim"
eventually grep -q "lost Slurm's job $victim" log
eventually runs 3

: Idle workers give their nodes back before the job ends.
touch /srv/go-{1..7}
eventually eval '[ "$(squeue -h | wc -l)" = 1 ]'
touch /srv/go-8
wait $!
[ "$(cat out)" = "$(printf '%s 1\n' {1..8})" ]
[ -z "$(squeue -h -t PD,R)" ]

: A task that fits into no allocation uses three of them, however many the job had before.
althing run endless --sbatch '-c 2' -j1 --workers 4 --idle 1s -- \
    'echo $SLURM_JOB_ID >>/srv/used-{}; until [ -e /srv/end-{} ]; do sleep 0.2; done' ::: {1..4} 2>log &
eventually runs 4
touch /srv/end-{1..3}
eventually runs 1
for round in 1 2 3; do
    eventually eval '[ "$(wc -l </srv/used-4)" = $round ]'
    scancel "$(tail -n 1 /srv/used-4)"
done
exits 1 wait $!
grep 'workers end before any task does' log

: A killed submitter leaves no allocation, not even a pending one.
althing run killed --slurm --cores 4 --workers 6 -- sleep ::: 90{1..8} &
eventually runs 4
[ "$(squeue -h -t PD | wc -l)" = 2 ]
kill -9 $!
eventually is_free

: One worker is enough for these tasks, and its memory limits them.
before=$(squeue -h -t all | wc -l)
althing run small --sbatch '-N 1 -c 4 --mem 2G' --memory 1G -- 'sleep 1; echo $SLURM_MEM_PER_NODE {}' ::: a b >out
[ "$(cat out)" = $'2048 a\n2048 b' ]
[ "$(squeue -h -t all | wc -l)" = $((before + 1)) ]

: A submission that arrives after its timeout is cancelled.
kill -STOP "$(cat /run/slurmctld.pid)"
althing run stalled --sbatch '--hold' -- echo ::: a 2>log &
eventually grep -q 'timed out' log
kill $!
kill -CONT "$(cat /run/slurmctld.pid)"
eventually eval 'squeue -h -t CANCELLED -o %j | grep -q stalled'

exits 1 althing run refused --sbatch '-p "no $(touch ran)"' -- echo ::: a
grep -i 'invalid partition' said
[ ! -e ran ]

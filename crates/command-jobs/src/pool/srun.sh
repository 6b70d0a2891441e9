#!/bin/sh
# Stands for `srun` in the tasks of Althing. Slurm would put their steps on any node of the allocation,
# and make each wait for the others. A step that chooses its own place keeps it.
for word; do
    case $word in
    -[Nwxr]* | --node* | --excl* | --exact | --relative* | --jobid*) exec "$ALTHING_SRUN" "$@" ;;
    -*) ;;
    # The flags after the program are its own.
    *) command -v "$word" >/dev/null && break ;;
    esac
done
exec "$ALTHING_SRUN" --overlap --nodes=1 --nodelist="$SLURMD_NODENAME" "$@"

# Runs in `sh` on another machine, from standard input. `shell.rs` sets the variables, and is the
# other side of the dialogue. The braces make the shell read all of this before anything else comes.
{
    say() {
        printf '\nalthing-says %s\n' "$1"
    }
    fits() {
        [ "$("$1" "$version_flag" </dev/null 2>/dev/null)" = "$version" ]
    }
    # Other nodes can share the home, so the file appears whole.
    replace_srun() {
        real=${ALTHING_SRUN:-$(command -v srun)} && mkdir -p "$cache/slurm" &&
            copy=$(mktemp "$cache/slurm/new.XXXXXX") || return
        printf %s "$srun" >"$copy" && chmod 700 "$copy" && ALTHING_SRUN=true "$copy" &&
            mv "$copy" "$cache/slurm/srun" && export ALTHING_SRUN="$real" PATH="$cache/slurm:$PATH"
        rm -f "$copy"
    }
    start() {
        [ -z "$srun" ] || replace_srun </dev/null >/dev/null 2>&1
        say "starting|$(command -v "$1")"
        # The shell outlasts a stop, so that the commands get their time to clean up.
        trap : HUP INT TERM
        # At a lower level, the bash of each task takes itself for the login, and reads ~/.bashrc.
        SHLVL=2 "$1" $arguments
        [ $? -gt 100 ] && exit "$crash_code"
        exit 0
    }
    # Creates a private folder in which programs can run, and that has room. Only writing shows a quota.
    prepare() {
        mkdir -p "$1" && temporary=$(mktemp -d "$1/althing-upload.XXXXXX") || return
        : >"$temporary/althing" && chmod 700 "$temporary/althing" && "$temporary/althing" &&
            head -c "$size" /dev/zero >"$temporary/althing" && return
        rm -rf "$temporary"
        false
    }

    cache=${XDG_CACHE_HOME:-$HOME/.cache}/althing/bin
    kept=$cache/$build/althing
    for program in "$own" "$kept" althing "$HOME/.local/bin/althing" "$HOME/.cargo/bin/althing"; do
        fits "$program" && start "$program"
    done

    temporary=
    trap 'rm -rf "$temporary"' EXIT
    prepare "$cache" || { kept=; prepare "${TMPDIR:-/tmp}"; } || exit "$unfit_code"
    new=$temporary/althing
    say "lacking|$(uname -sm)|$(getconf GNU_LIBC_VERSION 2>/dev/null)|$(command -v gzip)"
    read -r sent unpack || exit 1
    # A link that breaks meanwhile is worth another try.
    head -c "$sent" | $unpack >"$new"
    [ $(($(wc -c <"$new"))) = "$size" ] || exit 1
    "$new" "$version_flag" </dev/null >/dev/null || exit "$unfit_code"
    [ -n "$kept" ] || start "$new"
    find "$cache" -mindepth 1 -maxdepth 1 -mtime +30 -exec rm -rf {} + 2>/dev/null
    # On a shared home, another machine may already run its copy, which must stay.
    mkdir -p "$cache/$build" && { ln "$new" "$kept" 2>/dev/null || fits "$kept" || mv "$new" "$kept"; } ||
        exit "$unfit_code"
    rm -rf "$temporary"
    start "$kept"
}

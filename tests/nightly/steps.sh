# shellcheck shell=bash
# Resumable steps for .ci/nightly.
#
# A step leaves NAME.log and NAME.result in the state directory. A result is one line: the outcome,
# the seconds, the revision, and the command or the reason for not running it.

state=target/nightly

# Prints the commit, with a hash of any uncommitted changes.
current_revision() {
    local changes
    changes=$(
        # The mutants rewrite their table in this page.
        git diff --binary HEAD -- . ':!docs/design/simulation.md'
        git ls-files --others --exclude-standard | git hash-object --stdin-paths
    )
    echo "$(git rev-parse --short=8 HEAD)${changes:++$(git hash-object --stdin <<<"$changes" | cut -c 1-6)}"
}

# open_state resume|carry-on|restart
open_state() {
    mkdir -p "$state"
    exec 9>"$state.lock"
    flock --nonblock 9 || { echo "another run is using $state" >&2 && exit 2; }
    [[ $1 != restart ]] || rm -f "$state"/*
    revision=$(current_revision)
    if [[ $1 == resume && -f $state/revision && $(<"$state/revision") != "$revision" ]]; then
        echo "$state has results of $(<"$state/revision"), but this is $revision:" \
            "pass --carry-on to keep those that passed, or --restart" >&2
        exit 2
    fi
    echo "$revision" >"$state/revision"
    [[ -f $state/first-seed ]] || echo $(($(date +%s) * 100)) >"$state/first-seed"
    rm -f "$state"/*.built
    : >"$state/selected"
}

# record NAME OUTCOME SECONDS DETAIL
record() {
    echo "$2 $3 $revision $4" >"$state/$1.result"
    printf '%(%T)T %-10s %s\n' -1 "$2" "$1"
}

has_passed() {
    grep -qs '^passed ' "$state/$1.result"
}

# execute NAME COMMAND...
execute() {
    local start=$SECONDS outcome=passed
    record "$1" started 0 "${*:2}"
    # A process that outlives its step must not hold the locks.
    "${@:2}" </dev/null >"$state/$1.log" 2>&1 8>&- 9>&- || outcome=failed
    record "$1" "$outcome" $((SECONDS - start)) "${*:2}"
}

# build NAME: calls build_NAME once per invocation, so that a resumed run never tests a stale binary.
build() {
    {
        flock 8
        if [[ ! -s $state/$1.built ]]; then
            echo "build-$1" | tee -a "$state/selected" >&8
            execute "build-$1" "build_$1"
        fi
    } 8>>"$state/$1.built"
    has_passed "build-$1"
}

# step NAME COMMAND...: runs the builds in $needs and the command, unless that command has passed.
step() {
    local needed
    echo "$1" >>"$state/selected"
    if has_passed "$1" && [[ $(cut -d ' ' -f 4- "$state/$1.result") == "${*:2}" ]]; then
        return
    fi
    for needed in ${needs-}; do
        if ! build "$needed"; then
            echo "not run: see $state/build-$needed.log" >"$state/$1.log"
            record "$1" failed 0 "${*:2}"
            return
        fi
    done
    execute "$@"
}

# step_if CONDITION NAME COMMAND...: skips the step if the condition fails and prints its reason.
step_if() {
    local reason
    if reason=$("$1"); then
        step "${@:2}"
    else
        echo "$2" >>"$state/selected"
        record "$2" skipped 0 "$reason"
    fi
}

# in_lane NICENESS FUNCTION...: calls the functions in turn, in a background process group.
in_lane() {
    local part
    set -m
    (
        trap 'exit 130' INT TERM
        renice "$1" "$BASHPID" >/dev/null 2>&1 || true
        for part in "${@:2}"; do "$part"; done
    ) &
    lanes+=($!)
    set +m
}

# Waits for all lanes and passes signals on to them. Fails if a lane did not reach its end.
await_lanes() {
    local lane status=0
    trap 'kill -INT -- "${lanes[@]/#/-}" 2>/dev/null || true' INT
    trap 'kill -TERM -- "${lanes[@]/#/-}" 2>/dev/null || true' HUP TERM
    for lane in "${lanes[@]}"; do wait "$lane" || status=1; done
    wait
    return "$status"
}

# summary NAME...: fails unless each of these steps passed or was skipped.
summary() {
    local name outcome seconds tested detail
    local -A totals=([passed]=0 [failed]=0 [skipped]=0 [started]=0)
    for name; do
        [[ -f $state/$name.result ]] || continue
        read -r outcome seconds tested detail <"$state/$name.result"
        totals[$outcome]=$((totals[$outcome] + 1))
        case $outcome in
        passed) detail=$(sed -n 's/^skip \(.*\) (needs.*/without \1/p' "$state/$name.log" | paste -sd ';') ;;
        failed | started) detail=$state/$name.log ;;
        esac
        printf '%-7s %-38s %5s s  %s  %s\n' "$outcome" "$name" "$seconds" "$tested" "$detail"
    done
    echo "${totals[passed]} passed, ${totals[failed]} failed, ${totals[skipped]} skipped," \
        "${totals[started]} unfinished"
    ((totals[failed] + totals[started] == 0))
}

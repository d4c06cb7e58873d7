#!/bin/sh
{ # The shell runs nothing of this block before it has read its end, so a cut download does nothing.
set -eu

# tools/repository fills these in.
url='@URL@'
suites='@SUITES@'
key='
@KEY@
'

package=swarm-orchestrator
key_file=/etc/apt/keyrings/swarm.asc
source_file=/etc/apt/sources.list.d/swarm.list
usage="Usage: sh install.sh [--url URL] [init [OPTIONS] | join [OPTIONS] HOST:PORT]

Adds Swarm's apt repository at URL and its key, installs Swarm and starts the daemon.
Then it runs swarm init or swarm join, if asked to, with their OPTIONS.
The join token comes from --token TOKEN, from standard input with --token -, from
SWARM_JOIN_TOKEN, or from a prompt. It is safe to run this again; it never upgrades."

say() { printf 'install.sh: %s\n' "$*"; }
fail() {
    say "$@" >&2
    exit 1
}

check_url() {
    case $url in
    "") fail "pass the address of the repository, the directory that has this script: --url URL" ;;
    *@*) fail "the URL must not contain a password; put that into /etc/apt/auth.conf.d" ;;
    *[[:space:]\#]*) fail "the URL must not contain spaces or #" ;;
    http://?* | https://?* | file:/?*) url=${url%/} ;;
    *) fail "the URL must start with https://, http:// or file:/" ;;
    esac
}

check_system() {
    supported="the package is for Debian 12 and 13 and Ubuntu 24.04 and 26.04, on amd64 and arm64"
    [ -r /etc/os-release ] || fail "this system has no /etc/os-release; $supported"
    # shellcheck disable=SC1091
    . /etc/os-release
    suite=${VERSION_CODENAME:-unknown}
    case " $suites " in
    *" $suite "*) ;;
    *) fail "this system is ${PRETTY_NAME:-unknown}, but $supported" ;;
    esac
    architecture=$(dpkg --print-architecture)
    case $architecture in
    amd64 | arm64) ;;
    *) fail "this system is $architecture, but $supported" ;;
    esac
    [ "$(id -u)" -eq 0 ] || fail "only root can install Swarm; run this with sudo"
    if grep -qs -e --install-units /etc/systemd/system/swarmd.service; then
        fail "Swarm is installed with pipx here, and its units would hide the package's; see 'With pipx' in the manual"
    fi
}

# Some versions of the Rust stty cannot restore what `stty -g` prints.
set_echo() { stty -F /dev/tty "$1"; }

read_token() {
    if [ "$token" = - ]; then
        token=
        # The last line may lack its newline.
        [ -t 0 ] || read -r token || true
    fi
    if [ -z "$token" ] && (: </dev/tty) 2>/dev/null; then
        trap 'set_echo echo' EXIT
        set_echo -echo
        printf 'Join token: ' >/dev/tty
        read -r token </dev/tty || true
        set_echo echo
        echo >/dev/tty
    fi
    token=${token#"$(printf '\357\273\277')"} # An editor's byte order mark.
    case $token in
    SWMTKN-*) ;;
    "") fail "join needs a token: set SWARM_JOIN_TOKEN, or pass --token" ;;
    *) fail "the join token does not start with SWMTKN-; 'swarm join-token -q worker' on a manager prints it" ;;
    esac
}

# Runs a program of apt with sources, indexes and downloads in the scratch directory.
run_apt() {
    DEBIAN_FRONTEND=noninteractive NEEDRESTART_SUSPEND=1 "$@" -q -o DPkg::Lock::Timeout=300 \
        -o "Dir::Etc::SourceParts=$scratch/sources" -o "Dir::State::Lists=$scratch/lists" \
        -o "Dir::Cache=$scratch/cache"
}

# Swarm's own recommendations are named here, to leave out those of its dependencies.
run_apt_install() {
    run_apt apt-get install --yes --no-upgrade --no-remove --no-install-recommends "$@" \
        -o DPkg::Options::=--force-confold "$package" bzip2 git wireguard-go
}

format_source() { printf 'deb [signed-by=%s] %s %s main\n' "$1" "$url" "$suite"; }

download_packages() {
    scratch=$(mktemp -d /var/tmp/swarm-install.XXXXXX)
    trap 'rm -rf "$scratch"' EXIT
    chmod 755 "$scratch" # apt downloads as another user.
    mkdir -p "$scratch/sources" "$scratch/lists/partial" "$scratch/cache/archives/partial"
    printf %s "${key#?}" >"$scratch/swarm.asc"
    format_source "$scratch/swarm.asc" >"$scratch/sources/swarm.list"
    run_apt apt-get update --error-on=any -o Dir::Etc::SourceList=/dev/null ||
        fail "cannot read or verify the repository at $url; nothing was changed"
    run_apt apt-cache madison "$package" | grep -q . ||
        fail "the repository at $url has no package for $architecture; nothing was changed"

    for file in /etc/apt/sources.list.d/*; do
        [ ! -f "$file" ] || [ "$file" = "$source_file" ] || ln -s "$file" "$scratch/sources/"
    done
    run_apt apt-get update || say "some of this system's apt sources failed; trying with the others"
    if [ "${ID:-}" = ubuntu ] && ! run_apt apt-cache madison conmon | grep -q .; then
        fail "apt cannot find conmon, which is in Ubuntu's universe; run 'add-apt-repository universe'. Nothing was changed"
    fi
    run_apt_install --download-only || fail "cannot download the packages; nothing was changed"
}

replace_file() {
    mkdir -p "${1%/*}"
    printf '%s\n' "$2" >"$1.dpkg-tmp"
    mv "$1.dpkg-tmp" "$1"
}

install_packages() {
    replace_file "$key_file" "$(printf %s "${key#?}")"
    replace_file "$source_file" "$(format_source "$key_file")"
    run_apt_install || fail "apt could not install the packages; fix this and run the command again"
    if ! service swarmd start || ! version=$(run_swarm version --format '{{.Server.Version}}'); then
        fail "Swarm is installed, but its daemon does not start; see 'journalctl -u swarmd' or /var/log/swarmd.log"
    fi
    say "Swarm $version is installed and running"
}

# Whatever the user's context is, this is about this machine.
run_swarm() { env -i "PATH=$PATH" /usr/bin/swarm --context default "$@"; }

# On a node that is in a swarm, succeeds only if that is what the action would have led to.
check_membership() {
    [ "$state" = active ] || fail "this node is already in a swarm, and its state is $state; see 'swarm info'"
    if [ "$action" = init ]; then
        [ "$(run_swarm info --format '{{.Swarm.ControlAvailable}}')" = true ] ||
            fail "this node is already a worker of a swarm; run 'swarm leave' first"
        say "this node is already a manager; 'swarm join-token worker' shows how to add nodes"
        return
    fi
    managers=$(run_swarm info --format '{{range .Swarm.RemoteManagers}} {{.Addr}}{{end}}')
    host=$(printf '%s\n' "$manager" | sed -e 's/^\[\(.*\)\].*/\1/' -e 's/^\([^:]*\):[0-9]*$/\1/')
    for address in "$host" $(getent ahosts "$host" | cut -d ' ' -f 1); do
        case $managers in
        *" $address:"* | *" [$address]:"*)
            say "this node is already in the swarm of $manager"
            return
            ;;
        esac
    done
    fail "this node is already in a swarm, with managers at$managers; to join another, run 'swarm leave' first"
}

run_action() {
    state=$(run_swarm info --format '{{.Swarm.LocalNodeState}}')
    if [ "$state" != inactive ]; then
        check_membership
    elif [ "$action" = init ]; then
        run_swarm init "$@" || fail "Swarm is installed, but init failed; fix this and run the command again"
    else
        # printf is part of the shell, so no process has the token among its arguments.
        printf '%s\n' "$token" | run_swarm join --token - "$@" "$manager" ||
            fail "Swarm is installed, but join failed; fix this and run the command again"
    fi
}

trap 'exit 1' HUP INT PIPE TERM
umask 022
PATH=$PATH:/usr/sbin:/sbin
unset token
action='' manager='' token=${SWARM_JOIN_TOKEN:-} option=''
unset SWARM_JOIN_TOKEN

# This leaves the options of init or join in "$@". Each option of join has a value.
for argument; do
    shift
    if [ -n "$option" ]; then
        case $option in
        --url) url=$argument ;;
        --token) token=$argument ;;
        *) set -- "$@" "$option" "$argument" ;;
        esac
        option=
        continue
    fi
    case $action:$argument in
    "$action":-h | "$action":--help)
        echo "$usage"
        exit 0
        ;;
    "$action":--url) option=$argument ;;
    "$action":--url=*) url=${argument#*=} ;;
    :init | :join) action=$argument ;;
    :*) fail "expected --url, init or join; see --help" ;;
    join:--token=*) token=${argument#*=} ;;
    init:* | join:-*=*) set -- "$@" "$argument" ;;
    join:-*) option=$argument ;;
    *)
        [ -z "$manager" ] || fail "join takes the address of one manager; see --help"
        manager=$argument
        ;;
    esac
done
[ -z "$option" ] || fail "$option needs a value"
[ "$action" != join ] || [ -n "$manager" ] || fail "join needs the address of a manager: join HOST:PORT"

check_url
check_system
[ "$action" != join ] || read_token
download_packages </dev/null
install_packages </dev/null
if [ -n "$action" ]; then
    run_action "$@" </dev/null
else
    say "'swarm init' creates a cluster, and 'swarm join' joins one"
fi
}

#!/bin/sh
# The daemon imports modules late, so it runs from a copy of /usr/lib/swarm that dpkg does not touch.
# /usr/bin/swarmd leads to the current copy. See node/install/README.md. debhelper puts this file into
# the maintainer scripts.
copies=/usr/lib/swarm/copies

# Makes a copy out of hard links, and makes it the current one. $1 is the daemon's script.
make_copy() {
    mkdir -p "$copies"
    copy=$(mktemp -d "$copies/XXXXXX")
    chmod 755 "$copy"
    for part in /usr/lib/swarm/*; do
        [ "$part" = "$copies" ] || cp -al "$part" "$copy/"
    done
    rm -f "$copy/bin/swarmd"
    sed "1s|/usr/lib/swarm|$copy|" "$1" >"$copy/bin/swarmd"
    chmod 755 "$copy/bin/swarmd"
    sync -f "$copy"
    replace_link "${copy##*/}" "$copies/current"
}

# Makes the path $2 a link to $1, atomically. The Rust `mv` cannot replace a link to a directory.
replace_link() {
    rm -f "$2.new"
    ln -s "$1" "$2.new"
    perl -e 'rename $ARGV[0], $ARGV[1] or die "$ARGV[1]: $!\n"' "$2.new" "$2"
}

# Prints the IDs of the daemons that run from the tree $1. Those of other root directories do not count.
list_daemons() {
    grep -lsx swarmd /proc/[0-9]*/comm | cut -d / -f 3 | while read -r pid; do
        # shellcheck disable=SC3013 # every shell of Debian has -ef
        if [ "/proc/$pid/root/usr/lib/swarm" -ef /usr/lib/swarm ] &&
            grep -qszxF "$1/bin/python3" "/proc/$pid/cmdline"; then
            echo "$pid"
        fi
    done
}

remove_unused_copies() {
    for copy in "$copies"/*; do
        if [ ! -L "$copy" ] && [ "${copy##*/}" != "$(readlink "$copies/current")" ] &&
            [ -z "$(list_daemons "$copy")" ]; then
            rm -rf "$copy"
        fi
    done
}

# Functions for tests that do exactly what the documents say: they take commands and files from the documents.

# Prints the first code block in this language that contains a text: block PAGE LANGUAGE TEXT
block() {
    awk -v language="$2" -v text="$3" '
        /^ *```/ && !inside { inside = 1; indent = index($0, "`") - 1; name = substr($0, indent + 4); block = ""; next }
        /^ *```/ { inside = 0; if (name == language && index(block, text)) { printf "%s", block; found = 1; exit } }
        inside { block = block substr($0, indent + 1) "\n" }
        END { if (!found) { print FILENAME " has no such code block: " text > "/dev/stderr"; exit 1 } }
    ' "$1"
}

# Prints the commands of a block that also shows their output: commands PAGE TEXT
commands() {
    console=$(block "$1" console "$2") && echo "$console" | sed -n 's/^\$ //p'
}

# Prints the text that follows a line with `|` in a YAML file: literal FILE LINE
literal() {
    awk -v line="$2" '
        { match($0, /^ */) }
        found && NF && RLENGTH <= indent { exit }
        found { print substr($0, indent + 3) }
        !found && index($0, line) { found = 1; indent = RLENGTH }
        END { if (!found) { print FILENAME " has no such line: " line > "/dev/stderr"; exit 1 } }
    ' "$1"
}

# Waits until a command succeeds: wait_until WHAT COMMAND...
wait_until() {
    what=$1
    shift
    tries=0
    until answer=$("$@" 2>&1); do
        tries=$((tries + 1))
        [ $tries -lt 120 ] || { echo "FAILED: $what: $answer" >&2; exit 1; }
        sleep 0.5
    done
    echo "ok: $what"
}

# Makes three machines, tercet-1 to tercet-3, with a network, /etc and /var/lib of their own. Call it in new namespaces.
make_machines() {
    dir=$1
    mount -t tmpfs tmpfs /run
    ip link add br0 type bridge
    ip link set br0 up
    for id in 1 2 3; do
        ip netns add "m$id"
        ip link add "v$id" type veth peer name eth0 netns "m$id"
        ip link set "v$id" master br0 up
        ip -n "m$id" address add "10.0.0.$id/24" dev eth0
        ip -n "m$id" link set eth0 up
        ip -n "m$id" link set lo up
        mkdir -p "$dir/$id/etc/tercet" "$dir/$id/lib/tercet"
        for file in alternatives containers group nsswitch.conf passwd; do
            [ ! -e "/etc/$file" ] || cp -a "/etc/$file" "$dir/$id/etc"
        done
        # The longer names are those of the pods in the Kubernetes namespace `shop`.
        echo '127.0.0.1 localhost' > "$dir/$id/etc/hosts"
        for other in 1 2 3; do
            pod=tercet-$((other - 1)).tercet
            echo "10.0.0.$other tercet-$other $pod $pod.shop.svc" >> "$dir/$id/etc/hosts"
        done
        # This process keeps the namespaces.
        nsenter --net="/run/netns/m$id" unshare --mount sh -ec '
            mount --bind "$0/etc" /etc
            mount --bind "$0/lib" /var/lib
            touch "$0/is-ready"
            exec sleep infinity' "$dir/$id" &
        eval "machine_$id=$!"
        wait_until "machine $id" [ -e "$dir/$id/is-ready" ]
    done
}

# Runs shell commands on a machine: on MACHINE COMMANDS
on() {
    eval "nsenter --target \$machine_$1 --mount --net" sh -ec '"$2"'
}

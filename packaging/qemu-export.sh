#!/bin/sh
# Exports a point-in-time view of a running QEMU guest's disk by NBD, for `snapshot_create` and
# `snapshot_remove`. Run it as QEMU's user. It needs socat, qemu-img, and a QMP socket that no other
# program uses.
#
#     qemu-export.sh create|remove QMP_SOCKET NODE DIRECTORY
#
# NODE is the `node-name` of a qcow2 disk. DIRECTORY receives the socket, and the old content of the
# blocks that the guest overwrites meanwhile. If it is setgid, its group can use the socket.
# The export is nbd+unix:///disk?socket=DIRECTORY/nbd.sock, and its dirty bitmap is `sempre`.
set -eu

case "${1:-} $#" in
    "create 4" | "remove 4") ;;
    *) echo "usage: $0 create|remove QMP_SOCKET NODE DIRECTORY" >&2; exit 2 ;;
esac
qmp=$2 node=$3 dir=$4
case "$node$dir" in
    *[\"\\]*) echo "NODE and DIRECTORY must not contain quotes or backslashes" >&2; exit 2 ;;
esac

# Runs one QMP command and prints the reply. The connection stays open until the reply has arrived.
ask() {
    # shellcheck disable=SC2016 # the inner shell expands it
    REQUEST="{\"execute\":\"qmp_capabilities\"}{\"execute\":\"$1\",\"id\":\"sempre\",\"arguments\":{${2:-}}}" \
    RELAY='printf "%s\n" "$REQUEST"; grep -m 1 "\"id\": \"sempre\"" >&3' \
        socat "UNIX-CONNECT:$qmp" 'SYSTEM:eval $RELAY' 3>&1
}

# The same, but an error ends the script.
must() {
    reply=$(ask "$@")
    case "$reply" in
        '{"return"'*) ;;
        *) echo "$1: $reply" >&2; exit 1 ;;
    esac
}

has_nodes() {
    must query-named-block-nodes '"flat":true'
    case "$reply" in *'"node-name": "sempre-'*) ;; *) return 1 ;; esac
}

if [ "$1" = create ]; then
    must query-named-block-nodes '"flat":true'
    bytes=$(echo "$reply" | sed 's/"iops_rd":/\n/g' | grep -F "\"node-name\": \"$node\"" |
        grep -o '"virtual-size": [0-9]*' | head -n 1 | tr -dc 0-9)
    [ -n "$bytes" ] || { echo "QEMU has no node $node" >&2; exit 1; }
    rm -f "$dir/old.qcow2"
    (umask 077 && qemu-img create -q -f qcow2 "$dir/old.qcow2" "$bytes")
    # This fails if the bitmap exists. It is never cleared.
    ask block-dirty-bitmap-add "\"node\":\"$node\",\"name\":\"sempre\",\"persistent\":true" >/dev/null
    must blockdev-add "\"driver\":\"qcow2\",\"node-name\":\"sempre-view\",\"backing\":\"$node\",
        \"file\":{\"driver\":\"file\",\"filename\":\"$dir/old.qcow2\"}"
    # The view and the copy of the bitmap show the same instant.
    must transaction "\"actions\":[
        {\"type\":\"blockdev-backup\",\"data\":{\"job-id\":\"sempre-job\",\"device\":\"$node\",
            \"target\":\"sempre-view\",\"sync\":\"none\"}},
        {\"type\":\"block-dirty-bitmap-add\",\"data\":{\"node\":\"sempre-view\",\"name\":\"sempre\",
            \"disabled\":true}},
        {\"type\":\"block-dirty-bitmap-merge\",\"data\":{\"node\":\"sempre-view\",\"target\":\"sempre\",
            \"bitmaps\":[{\"node\":\"$node\",\"name\":\"sempre\"}]}}]"
    must nbd-server-start "\"addr\":{\"type\":\"unix\",\"data\":{\"path\":\"$dir/nbd.sock\"}}"
    chmod 660 "$dir/nbd.sock"
    must block-export-add '"type":"nbd","id":"sempre-export","name":"disk","node-name":"sempre-view",
        "bitmaps":["sempre"]'
else
    # Any of the steps may be missing, and QEMU may have exited.
    if [ -n "$(ask query-status 2>/dev/null)" ]; then
        [ ! -S "$dir/nbd.sock" ] || ask nbd-server-stop >/dev/null
        ask block-job-cancel '"device":"sempre-job","force":true' >/dev/null
        # The node can be deleted once the job has ended.
        while has_nodes; do
            ask blockdev-del '"node-name":"sempre-view"' | grep -q '^{"return"' || sleep 0.1
        done
    fi
    rm -f "$dir/old.qcow2" "$dir/nbd.sock"
fi

#!/bin/sh
# Installs the S3 server SeaweedFS from conda-forge into a directory of its own, and prints the path
# of its program. It needs micromamba, but not root. An existing installation is reused.
set -eu

where=/var/tmp/sempre-seaweedfs

if [ ! -x "$where/bin/weed" ]; then
    micromamba create --quiet --yes --prefix "$where" --override-channels --channel conda-forge \
        seaweedfs </dev/null >&2
fi
echo "$where/bin/weed"

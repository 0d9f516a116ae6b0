#!/bin/sh
# Installs the S3 server SeaweedFS from conda-forge into a directory of its own, and prints the path
# of its program. It needs micromamba, but not root. An existing installation is reused.
set -eu

where=/var/tmp/sempre-seaweedfs

[ -x "$where/bin/weed" ] || "$(dirname "$0")/conda.sh" "$where" seaweedfs
echo "$where/bin/weed"

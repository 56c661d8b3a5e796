#!/usr/bin/env bash
# Copies the workspace in the current directory to DIR without its source: each target becomes one empty file.
#
#   skeleton.sh DIR
#
# A build of the copy compiles the same foreign crates. The copy changes only with the manifests and the list of
# targets, so Docker keeps that build when a source file is edited or added.
set -euo pipefail

copy=${1:?a directory}
metadata=$(cargo metadata --no-deps --offline --format-version 1)

# paths KEY: prints the values of this key in cargo's metadata, relative to the workspace.
paths() { grep -o "\"$1\":\"[^\"]*" <<<"$metadata" | cut -d '"' -f 4 | xargs -d '\n' realpath --relative-to .; }

mkdir -p "$copy"
paths manifest_path | xargs -d '\n' cp --parents --target-directory "$copy" Cargo.toml Cargo.lock .cargo/config.toml
paths src_path | while IFS= read -r file; do
    mkdir -p "$copy/$(dirname "$file")"
    echo '#[allow(dead_code)] fn main() {}' >"$copy/$file"
done

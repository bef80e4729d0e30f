#!/usr/bin/env bash
# Runs the compiler for cargo, and adds incremental compilation. `incremental.rs` explains when.
# It needs bash, because dash drops variables such as `CARGO_BIN_EXE_swarm-shim`.
#
# For a crate of the workspace, the arguments are like these:
#   clippy-driver rustc --crate-name store -C extra-filename=-1a2b --out-dir target/debug/build/store/1a2b/out
[ "$1" = clippy-driver ] || exec "$@"

previous='' name='' suffix='' directory=''
for argument; do
    case "$previous $argument" in
        '--crate-name '*) name=$argument ;;
        '-C extra-filename='*) suffix=${argument#*=} ;;
        '--out-dir '*) directory=$argument ;;
    esac
    previous=$argument
done
# Cargo also runs the compiler to read its version.
[ -n "$directory" ] || exec "$@"

if [ "$SWARM_INCREMENTAL" = always ] || [ -e "$directory/$name$suffix.d" ]; then
    exec "$@" -C "incremental=${directory%/build/*}/incremental"
fi
exec "$@"

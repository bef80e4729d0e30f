#!/bin/sh
# Packs the Rust of this host as a server for rustup, which offers it as the channel VERSION. The
# server is the directory PATH of the system in ROOT.
# Usage: rust_mirror.sh ROOT PATH VERSION
set -eu

path=$2
mirror=$1$path
channel=$mirror/dist/channel-rust-$3.toml
sysroot=$(rustc --print sysroot)
host=$(rustc --print host-tuple)
version=$(rustc --version | cut -d ' ' -f 2-)
components="rustc cargo rust-std"
mkdir -p "$mirror/dist"

# Prints the entry of a package whose archive is PACKAGE.tar.gz.
describe() {
    cat << END
[pkg.$1]
version = "$version"
[pkg.$1.target.$host]
available = true
url = "file://$path/$1.tar.gz"
hash = "$(sha256sum < "$mirror/$1.tar.gz" | cut -d ' ' -f 1)"
END
}

cat > "$channel" << END
manifest-version = "2"
date = "2000-01-01"
[profiles]
minimal = ["rustc", "cargo", "rust-std"]
END
for component in $components; do
    package=$mirror/$component
    files=$package/$component-$host
    manifest=$sysroot/lib/rustlib/manifest-$component-$host
    mkdir -p "$files"
    cut -d : -f 2 "$manifest" | tar -c -C "$sysroot" -T - | tar -x -C "$files"
    cp "$manifest" "$files/manifest.in"
    cp "$sysroot/lib/rustlib/rust-installer-version" "$package"
    echo "$component-$host" > "$package/components"
    tar -cf "$package.tar.gz" -I 'gzip -1' -C "$mirror" --remove-files "$component"
    describe "$component" >> "$channel"
done
# The package `rust` only lists the others: rustup does not download it.
: > "$mirror/rust.tar.gz"
describe rust >> "$channel"
for component in $components; do
    printf '[[pkg.rust.target.%s.components]]\npkg = "%s"\ntarget = "%s"\n' "$host" "$component" "$host"
done >> "$channel"
sha256sum "$channel" > "$channel.sha256"

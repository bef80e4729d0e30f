#!/bin/sh
# Scans the image of each service with Trivy, and names the affected services. It needs the context
# of an operator. The scanner only receives a copy of each image: no socket, and not that context.
#
#   SWARM_CONTEXT=prod sh scan.sh [OPTIONS OF `trivy image`]
#
# Exit code: 0 if all images are clean, 1 for findings, 2 if any image was not scanned.
# ENGINE is the program that runs the scanner's container. SCANNER_IMAGE selects another version.
set -u
engine=${ENGINE:-docker}
scanner=${SCANNER_IMAGE:-aquasec/trivy:0.69.3@sha256:bcc376de8d77cfe086a917230e818dc9f8528e3c852f7b1aff648949b6258d1c}
# Trivy exits with 1 after its own errors, so findings need another code.
findings=10

fail() {
    echo "error: $1" >&2
    exit 2
}

case $scanner in
    *@sha256:*) ;;
    *) fail "SCANNER_IMAGE is $scanner, whose tag can move: use NAME@sha256:DIGEST" ;;
esac
dir=$(mktemp -d) || exit 2
trap 'rm -rf "$dir"' EXIT
trap 'exit 2' HUP INT TERM

ids=$(swarmctl service ls --quiet) || fail "cannot list the services"
[ -n "$ids" ] || fail "the swarm has no services"
# shellcheck disable=SC2086 # each ID is an argument
swarmctl service inspect --format '{{.Spec.TaskTemplate.ContainerSpec.Image}} {{.Spec.Name}}' $ids \
    > "$dir/services" || fail "cannot inspect the services"
# Writes one line for each digest: a name of the image, and then all its services.
awk '{ digest = $1; sub(/.*@/, "", digest); image[digest] = $1; services[digest] = services[digest] " " $2 }
    END { for (digest in image) print image[digest] services[digest] }' "$dir/services" > "$dir/images" || exit 2

# scan IMAGE [OPTION]...
scan() {
    case $1 in
        *@sha256:*) ;;
        *)
            echo "error: $1 has no digest, so each node may run another image" >&2
            return 2
            ;;
    esac
    swarmctl image save --output "$dir/image.tar" "$1" || return 2
    # The scanner may run as another user. The directory still keeps out the users of this machine.
    chmod 644 "$dir/image.tar" || return 2
    shift
    # The volume keeps the database of vulnerabilities, which Trivy downloads.
    $engine run --rm --cap-drop ALL --security-opt no-new-privileges --volume trivy-cache:/cache \
        --mount "type=bind,source=$dir/image.tar,target=/image.tar,readonly" \
        "$scanner" image "$@" --cache-dir /cache --exit-code "$findings" --input /image.tar
}

code=0
while read -r image services; do
    scan "$image" "$@" < /dev/null
    case $? in
        0) echo "clean: $services ($image)" ;;
        "$findings")
            echo "findings: $services ($image)"
            [ "$code" = 2 ] || code=1
            ;;
        *)
            echo "not scanned: $services ($image)"
            code=2
            ;;
    esac
done < "$dir/images"
exit "$code"

#!/bin/sh
# Builds and deploys the stack in the current directory, and fails unless the new version runs.
# DEPLOY_CONTEXT has the content of the file that `swarmctl client create --role deployer` has written.
#
#   deploy.sh release STACK
#   deploy.sh preview NUMBER    the stack pr-NUMBER at the host pr-NUMBER.$PREVIEW_DOMAIN, for $PREVIEW_USERS;
#                               it expires two weeks after its last deployment
#   deploy.sh remove NUMBER
set -eu
usage="usage: deploy.sh release STACK | preview NUMBER | remove NUMBER"
action=${1:?$usage}
name=${2:?$usage}

context=ci-$$
printf '%s\n' "${DEPLOY_CONTEXT:?is not set}" | swarmctl context import "$context" - > /dev/null
# The context has a private key, which must not stay on a shared runner.
trap 'swarmctl context rm "$context" > /dev/null' EXIT
trap 'exit 1' INT TERM

# After a failure, the command ends with the output of the failed task, the cause, and what runs now.
deploy() {
    swarmctl --context "$context" deploy --prune --wait-timeout 20m "$@"
}

case $action in
    release) deploy "$name" ;;
    preview)
        : "${PREVIEW_DOMAIN:?is not set}" "${PREVIEW_USERS:?is not set: it needs a line user:password}"
        deploy --env preview --expires 14d "pr-$name"
        ;;
    remove) swarmctl --context "$context" stack rm --volumes "pr-$name" ;;
    *)
        echo "$usage" >&2
        exit 2
        ;;
esac

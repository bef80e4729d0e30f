# Checks out a repository in /work/files, and writes its commit and time to /work/commit.
set -eu
url=$1 ref=$2 submodules=$3 git_directory=$4
if ! command -v git >/dev/null; then
    echo "git is not installed on this node: install the package git" >&2
    exit 127
fi
cd /work/files
git -c init.defaultBranch=main init -q --template=
git remote add -- origin "$url"
# Static web servers cannot omit the history, and abbreviated commits need all of it.
if git fetch -q --depth=1 origin "$ref" 2>/dev/null || git fetch -q origin "$ref" 2>/dev/null; then
    commit=FETCH_HEAD
else
    git fetch -q --tags origin
    if ! commit=$(git rev-parse -q --verify "$ref^{commit}"); then
        echo "repository does not contain ref $ref" >&2
        exit 1
    fi
fi
git checkout -q --detach "$commit"
if [ "$submodules" = true ] && [ -f .gitmodules ]; then
    git submodule update -q --init --recursive
fi
git log -1 --format='%H %ct' >/work/commit
if [ "$git_directory" = true ]; then
    # These have times and inode numbers.
    rm -rf .git/FETCH_HEAD .git/logs .git/index
    git read-tree HEAD
else
    find . -name .git -prune -exec rm -rf {} +
fi

#!/bin/sh
# Proposes the files in policies/, and deploys only when all of them are in force. $CI_KEY has the private key.
set -eu

# An older commit would propose to revoke the builds that were added since.
git fetch -q origin refs/heads/main
if [ "$(git rev-parse HEAD)" != "$(git rev-parse FETCH_HEAD)" ]; then
	echo "Skipped: this commit is not the head of main. Make sure that the job of the head runs."
	exit 1
fi

# The journal must be beside the key. If it cannot be fetched, the job fails before it signs.
state=$(mktemp -d)
trap 'rm -rf "$state"; git worktree prune' EXIT
git fetch -q origin refs/heads/ci-journal
git worktree add -q --detach "$state" FETCH_HEAD
(umask 077 && touch "$state/ci.journal" && printf '%s\n' "$CI_KEY" >"$state/ci")
unset CI_KEY

status=0
claviger policy apply policies --key "$state/ci" || status=$?
rm "$state/ci"

# Save the journal even after a failure, because some files may have been signed.
git -C "$state" add -f ci.journal
if ! git -C "$state" diff --cached --quiet; then
	git -C "$state" -c user.name=CI -c user.email=ci@example.com commit -qm "Update the journal"
	git push -q origin "$(git -C "$state" rev-parse HEAD):refs/heads/ci-journal"
fi

case $status in
0) echo "Deploying." ;; # put your deployment here
4) echo "Not deploying: run this job again when the approvers have signed." ;;
*) exit $status ;;
esac

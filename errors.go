package claviger

import (
	"github.com/claviger/claviger/enclave/seal"
	"github.com/claviger/claviger/internal/sealing"
)

// These errors say why the program has no key. Match them with [errors.Is]. The returned error's text has the details.
var (
	// ErrConfig means that the pin, an argument or an environment variable is invalid, or does not fit this build or machine.
	// It also means that the policy has no capacity for another key name or state.
	ErrConfig = sealing.ErrConfig

	// ErrUnavailable means that the cluster did not serve the request in time, that no node could be trusted, or that this
	// machine's evidence could not be produced or verified, for example because its collateral has expired. Try again later.
	// It also means that the cluster has reached a quota.
	ErrUnavailable = sealing.ErrUnavailable

	// ErrDenied means that the cluster refuses this build or this machine, for example because the build is new or was revoked.
	ErrDenied = sealing.ErrDenied

	// ErrKeyVersion means that the required key version is disabled or retired, or that the cluster does not have it. It also
	// means that the version could stand for two keys: a handover of the name awaits the approvers, or the name is pinned to another root.
	ErrKeyVersion = sealing.ErrKeyVersion

	// ErrUnconfirmed means that the cluster was restored to an earlier state, which may lack a revocation or a rotation. Try again
	// after the policy's approvers have finished 'claviger repair'.
	ErrUnconfirmed = sealing.ErrUnconfirmed

	// ErrRotated means that the policy's keys were rotated while a writer of [Keys.Writer] was open. Discard its output, and seal the
	// data again.
	ErrRotated = seal.ErrRotated

	// ErrClosed means that [Keys.Close] was called.
	ErrClosed = sealing.ErrClosed
)

// These errors say why a blob or an age file does not open. The host can cause each of them, and also [ErrKeyVersion], by changing the blob.
var (
	// ErrFormat means that the input does not begin with the complete header of a blob. It may be empty, or in another format.
	ErrFormat = seal.ErrFormat

	// ErrForeign means that the blob was sealed under another name, policy or cluster, or that no enabled version opens the age file.
	ErrForeign = seal.ErrForeign

	// ErrDamaged means that the blob was altered or truncated, or was sealed with other additional data.
	ErrDamaged = seal.ErrDamaged

	// ErrStale means that the blob of a state is not its newest: the host has rolled it back, deleted it, or cloned the program.
	ErrStale = sealing.ErrStale

	// ErrOvertaken means that other processes have updated a state twice between the storing of an update and its commit. The update has
	// probably taken effect, so read the state before you repeat it.
	ErrOvertaken = sealing.ErrOvertaken
)

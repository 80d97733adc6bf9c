package workloadkeys

import (
	"errors"
	"slices"

	"github.com/claviger/claviger/kds/api"
)

// RefusesVersion reports whether err concerns the requested version, and not the build, the key's name or the cluster.
func RefusesVersion(err error) bool {
	refusals := []error{&api.Problem{Code: api.CodeNotFound}, ErrDisabled, ErrRetired, ErrNoVersion}
	return slices.ContainsFunc(refusals, func(target error) bool { return errors.Is(err, target) })
}

// FollowVersions calls use, which chooses its keys from an answer about the versions. The approvers may have disabled or retired such a
// key since that answer. So if the cluster refuses a version, FollowVersions calls ask, which must begin a new question. It calls use
// again if the answer has changed.
func FollowVersions[A comparable](answer A, ask func() (A, error), use func(A) error) error {
	for {
		err := use(answer)
		if !RefusesVersion(err) {
			return err
		}
		later, askErr := ask()
		if askErr != nil {
			return askErr
		}
		if later == answer {
			return err
		}
		answer = later
	}
}

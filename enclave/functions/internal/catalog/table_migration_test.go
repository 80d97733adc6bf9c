package catalog

import (
	"errors"
	"testing"

	"github.com/claviger/claviger/enclave/functions/internal/wire"
	"github.com/claviger/claviger/enclave/persist/persisttest"
)

// If a project's files cannot be opened during a migration, the check returns that error, so that the migration can be retried. ErrElsewhere
// would make the host set the files aside.
func TestOpenErrorDoesNotSetProjectAside(t *testing.T) {
	from := &Files{Config: Config{Files: persisttest.NewFiles()}}
	_, cause := from.Deployment(t.Context(), wire.ProjectID{1})
	err := new(Table).checkNothingLost(t.Context(), from, wire.ProjectID{1})
	if cause == nil || errors.Is(err, ErrElsewhere) || !errors.Is(err, cause) {
		t.Errorf("the files fail with %v, and the check returns %v, want that same error and not ErrElsewhere", cause, err)
	}
}

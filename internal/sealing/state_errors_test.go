package sealing

import (
	"errors"
	"fmt"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/register"
)

func TestRegisterErrorsOfAStateDoNotNamePersist(t *testing.T) {
	for _, c := range []struct {
		cause, kind error
		text        string
	}{
		{register.ErrUnconfirmed, ErrUnconfirmed, "read the state count, and every other one"},
		{register.ErrRolledBack, ErrStale, "rollback detected"},
		{register.ErrRemoved, ErrConfig, "the state count"},
	} {
		err := (&stateCall{name: "count"}).explainRegisterError(t.Context(), fmt.Errorf("%w: details", c.cause))
		if !errors.Is(err, c.kind) || !errors.Is(err, c.cause) {
			t.Errorf("%v does not match both %v and %v", err, c.kind, c.cause)
		}
		if !strings.Contains(err.Error(), c.text) || strings.Contains(err.Error(), "persist") {
			t.Errorf("got %q, want %q and no package name", err, c.text)
		}
	}
}

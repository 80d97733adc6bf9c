package policy

import (
	"errors"
	"strings"
	"testing"
)

func TestPolicyNameIsRefusedWithTheWayToItsID(t *testing.T) {
	t.Parallel()
	_, err := ParseConstraint("dev/orders")
	if !errors.Is(err, ErrUnknown) || !strings.Contains(err.Error(), "claviger policy show") {
		t.Errorf("got %v, want ErrUnknown and the command that prints the id", err)
	}
}

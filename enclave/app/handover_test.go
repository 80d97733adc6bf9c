package app

import (
	"context"
	"errors"
	"testing"

	"github.com/claviger/claviger/kds/api"
)

func TestOutageDoesNotDenyAHandover(t *testing.T) {
	for _, err := range []error{context.DeadlineExceeded, errors.New("unknown"), &api.Problem{Code: api.CodeNoQuorum}, &api.Problem{Code: api.CodeInternal}} {
		if isRefusedRegister(err) {
			t.Errorf("%v counts as the cluster's refusal", err)
		}
	}
	if !isRefusedRegister(&api.Problem{Code: api.CodePolicyDenied}) {
		t.Error("a denial stops the app")
	}
}

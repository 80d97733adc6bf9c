package holder

import (
	"context"
	"fmt"
	"io/fs"
	"testing"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/internal/platform"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

func TestOnlyErrorsThatCanPassAreTemporary(t *testing.T) {
	t.Parallel()
	for _, test := range []struct {
		err  error
		want bool
	}{
		{context.DeadlineExceeded, true},
		{ratls.ErrAttest, true},
		{client.ErrReply, true},
		{fmt.Errorf("dial: %w", fs.ErrPermission), true},
		{api.NewProblem(api.CodeEvidenceRefused, "the collateral has expired"), true},
		{fmt.Errorf("%w: %w", ratls.ErrAttest, fs.ErrPermission), false},
		{fmt.Errorf("%w: %w", ratls.ErrAttest, platform.ErrConfig), false},
		{api.NewProblem(api.CodePolicyDenied, ""), false},
		{api.ErrMalformed, false},
		{client.ErrClosed, false},
		{ratls.ErrClusterID, false},
	} {
		if got := IsTemporary(test.err); got != test.want {
			t.Errorf("IsTemporary(%v) = %t, want %t", test.err, got, test.want)
		}
	}
}

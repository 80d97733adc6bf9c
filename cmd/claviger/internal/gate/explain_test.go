package gate

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

func TestApproversAreToldThatTheyConfirmSecrets(t *testing.T) {
	t.Parallel()
	for register, want := range map[string]bool{"": true, "db": false} {
		remarks := strings.Join(ExplainStep(&govern.Statement{Kind: govern.ConfirmRegisters, Name: "acme/shop", Register: register}, nil), "\n")
		if strings.Contains(remarks, "SECRETS") != want {
			t.Errorf("register %q: the explanation is %q; want a mention of SECRETS: %t", register, remarks, want)
		}
	}
}

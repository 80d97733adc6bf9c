package sealapi

import (
	"fmt"
	"log/slog"
	"testing"

	"github.com/claviger/claviger/internal/sealing"
)

func TestNamesInUseAreNotReplaced(t *testing.T) {
	t.Parallel()
	n := newNames(sealing.NewConnection(sealing.ConnectionConfig{Policy: fmt.Sprintf("POLICY:%064d", 1), Log: slog.New(slog.DiscardHandler)}))
	defer n.closeAll()
	var endCall func(succeeded bool)
	for i := range maxNames {
		_, done, err := n.use(fmt.Sprint("name", i))
		if err != nil {
			t.Fatal(err)
		}
		endCall = done
	}
	if _, _, err := n.use("another"); codeOf(err) != codeBusy {
		t.Errorf("while all names are in use, another got %v", err)
	}
	endCall(true)
	if _, _, err := n.use("another"); err != nil {
		t.Errorf("after a call has ended, another name got %v", err)
	}
}

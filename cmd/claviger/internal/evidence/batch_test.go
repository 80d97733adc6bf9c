package evidence

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"strings"
	"testing"

	"github.com/claviger/claviger/cmd/internal/cli"
)

// A batch answers its lines in order, including invalid ones. Cancelling the context stops a batch that is waiting for input.
func TestBatch(t *testing.T) {
	t.Parallel()
	var in strings.Builder
	for i := range 100 {
		fmt.Fprintf(&in, "{\"id\":%d,\"kind\":\"none\"}\n", i)
	}
	var out bytes.Buffer
	if err := verifyBatch(t.Context(), &cli.Streams{In: strings.NewReader(in.String() + "\n{\n"), Out: &out}, "-"); err != nil {
		t.Fatal(err)
	}
	lines := strings.Split(strings.TrimSpace(out.String()), "\n")
	for i, line := range lines[:min(100, len(lines))] {
		if !strings.HasPrefix(line, fmt.Sprintf(`{"id":%d,"valid":false,"reason":"input"`, i)) {
			t.Fatalf("answer %d = %s, want an input error with that id", i, line)
		}
	}
	if len(lines) != 101 || !strings.HasPrefix(lines[100], `{"valid":false,"reason":"input"`) {
		t.Errorf("got %d answers, the last being %s; want 101, ending with an input error", len(lines), lines[len(lines)-1])
	}
	ctx, cancel := context.WithCancel(t.Context())
	waiting, end := io.Pipe()
	defer end.Close()
	go cancel()
	if err := verifyBatch(ctx, &cli.Streams{In: waiting, Out: io.Discard}, "-"); err == nil {
		t.Error("a cancelled batch returned no error")
	}
}

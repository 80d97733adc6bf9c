package adminapi

import (
	"bytes"
	"encoding/json"
	"strings"
	"sync"

	"github.com/claviger/claviger/cmd/claviger/internal/gate"
)

// reply is the body of a response. Each has a list of warnings.
type reply interface{ addWarnings(...gate.Warning) }

type withWarnings struct {
	Warnings gate.Warnings `json:"warnings"`
}

func (w *withWarnings) addWarnings(warnings ...gate.Warning) {
	if w.Warnings == nil {
		w.Warnings = gate.Warnings{}
	}
	w.Warnings.Add(warnings...)
}

// noticeBuffer is the standard error of one request. A command prints each notice once, but every caller must see its own.
type noticeBuffer struct {
	mu   sync.Mutex
	text bytes.Buffer
}

func (b *noticeBuffer) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.text.Write(p)
}

// warnings returns the distinct warnings among the notices, which cli.Streams.Notice has written as JSON.
func (b *noticeBuffer) warnings() gate.Warnings {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all gate.Warnings
	for line := range bytes.Lines(b.text.Bytes()) {
		var notice struct{ Msg string }
		if json.Unmarshal(line, &notice) != nil {
			continue // output of ssh-keygen, which its error repeats
		}
		if warning, found := strings.CutPrefix(notice.Msg, "warning: "); found {
			all.Add(gate.Warning{Code: gate.WarnNotice, Text: warning})
		}
	}
	return all
}

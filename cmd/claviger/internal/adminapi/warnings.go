package adminapi

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"sync"
)

// reply is the body of a response. Each has a list of warnings.
type reply interface{ addWarnings(...string) }

type withWarnings struct {
	Warnings []string `json:"warnings"`
}

func (w *withWarnings) addWarnings(warnings ...string) {
	if w.Warnings == nil {
		w.Warnings = []string{}
	}
	for _, warning := range warnings {
		if !slices.Contains(w.Warnings, warning) {
			w.Warnings = append(w.Warnings, warning)
		}
	}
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
func (b *noticeBuffer) warnings() []string {
	b.mu.Lock()
	defer b.mu.Unlock()
	var all withWarnings
	for line := range bytes.Lines(b.text.Bytes()) {
		var notice struct{ Msg string }
		if json.Unmarshal(line, &notice) != nil {
			continue // output of ssh-keygen, which its error repeats
		}
		if warning, found := strings.CutPrefix(notice.Msg, "warning: "); found {
			all.addWarnings(warning)
		}
	}
	return all.Warnings
}

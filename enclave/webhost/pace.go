package webhost

import (
	"net/http"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
)

// pace returns the minimum transfer rate for a client. The time allowed grows with the bytes transferred, so that a large message may take
// long, but an idle client times out.
func (l *Limits) pace() httpserver.Pace { return httpserver.Pace{Grace: l.Grace, Rate: l.Rate} }

// pacedWriter writes an encrypted response. It sets the headers before the first byte, and times out if the client does not read.
type pacedWriter struct {
	response http.ResponseWriter
	pace     httpserver.Pace
	started  bool
}

func (w *pacedWriter) Write(p []byte) (int, error) {
	if !w.started {
		w.started = true
		w.response.Header().Set("Content-Type", "application/octet-stream")
		w.response.Header().Set("Cache-Control", "no-store")
		w.response.Header().Set("X-Content-Type-Options", "nosniff")
	}
	deadline := time.Now().Add(w.pace.Time(int64(len(p))))
	_ = http.NewResponseController(w.response).SetWriteDeadline(deadline) // only the writers of tests do not support deadlines
	return w.response.Write(p)
}

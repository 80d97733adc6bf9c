package agent

import (
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/client"
)

// AuditLine is one line of the audit file. Members that Vault's file audit device also writes have Vault's names. No member
// holds a token or a part of a body, so none needs an HMAC.
type AuditLine struct {
	Time     time.Time     `json:"time"`
	Type     string        `json:"type"` // "response", "request" or "receipt"
	Auth     AuditAuth     `json:"auth,omitzero"`
	Request  AuditRequest  `json:"request"`
	Response AuditResponse `json:"response,omitzero"`
	Error    string        `json:"error,omitempty"`
	Receipt  *api.Receipt  `json:"receipt,omitempty"`

	RefusedBefore int `json:"refused_before,omitempty"` // requests since the previous line that could not be recorded
}

// AuditAuth is present if the request had the agent's token.
type AuditAuth struct {
	DisplayName string `json:"display_name"`
}

// AuditRequest says who asked for what.
type AuditRequest struct {
	ID            string   `json:"id"`
	Operation     string   `json:"operation"`
	MountType     string   `json:"mount_type,omitempty"`
	Path          string   `json:"path"`
	RemoteAddress string   `json:"remote_address,omitempty"`
	RemotePort    uint16   `json:"remote_port,omitempty"`
	Caller        *Process `json:"caller,omitempty"`
}

// Process is the peer of a Unix socket, as the kernel recorded it when the peer connected.
type Process struct {
	UID uint32 `json:"uid"`
	PID int32  `json:"pid"`
}

// AuditResponse says how the agent answered.
type AuditResponse struct {
	Status   int      `json:"status,omitempty"`   // of HTTP
	Versions []uint64 `json:"versions,omitempty"` // of the secret or key
	Cached   bool     `json:"cached,omitempty"`   // the agent served these versions without a reply from the cluster
}

// AuditPath shortens a path that is longer than any valid one, so that a caller cannot choose the size of a line.
func AuditPath(path string) string {
	const maxPath = 512
	if len(path) <= maxPath {
		return path
	}
	return path[:maxPath] + "…"
}

// newRequestID returns a random id in the form of a UUID.
func newRequestID() string {
	var id [16]byte
	rand.Read(id[:])
	return fmt.Sprintf("%x-%x-%x-%x-%x", id[:4], id[4:6], id[6:8], id[8:10], id[10:])
}

// Trace collects what the agent uses to answer one request.
type Trace struct {
	mu       sync.Mutex // a call to the cluster can outlive its request
	id       string
	versions []uint64
	fetched  bool
}

type traceKey struct{}

// WithTrace returns a context for one request, and the Trace that calls with this context fill.
func WithTrace(ctx context.Context) (context.Context, *Trace) {
	t := &Trace{id: newRequestID()}
	return context.WithValue(ctx, traceKey{}, t), t
}

// IsTraced reports whether the request of this context gets a line in the audit file.
func IsTraced(ctx context.Context) bool { return ctx.Value(traceKey{}) != nil }

// RequestID returns the id of the traced request, or a new one if ctx has no Trace.
func RequestID(ctx context.Context) string {
	if t, ok := ctx.Value(traceKey{}).(*Trace); ok {
		return t.id
	}
	return newRequestID()
}

// TraceVersion notes that a request has used this version of its secret or key.
func TraceVersion(ctx context.Context, version uint64) {
	t, ok := ctx.Value(traceKey{}).(*Trace)
	if !ok {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if !slices.Contains(t.versions, version) {
		t.versions = append(t.versions, version)
	}
}

// TraceUncached keeps the audit line from saying that the request was served from the cache.
func TraceUncached(ctx context.Context) {
	t, ok := ctx.Value(traceKey{}).(*Trace)
	if !ok {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	t.fetched = true
}

// Response describes the answer to the traced request.
func (t *Trace) Response(status int) AuditResponse {
	t.mu.Lock()
	defer t.mu.Unlock()
	return AuditResponse{Status: status, Versions: slices.Clone(t.versions), Cached: len(t.versions) > 0 && !t.fetched}
}

// auditedCluster records the receipt of each secret that the agent reads, whichever endpoint needs it.
type auditedCluster struct {
	Cluster
	file *AuditFile
}

func (c auditedCluster) Secret(ctx context.Context, name string) (*client.Secret, error) {
	request := AuditRequest{ID: RequestID(ctx), Operation: "read", MountType: "kv", Path: AuditPath("secret/data/" + name)}
	// Try a failing file first. Otherwise each retry would cost a key release, and these would evict the policy's audit trail.
	if c.file.isFailing() {
		if err := c.file.Record(AuditLine{Type: "request", Request: request}); err != nil {
			return nil, err
		}
	}
	secret, err := c.Cluster.Secret(ctx, name)
	if err != nil {
		return nil, err
	}
	err = c.file.Record(AuditLine{
		Type:     "receipt",
		Request:  request,
		Response: AuditResponse{Versions: []uint64{secret.Version}},
		Receipt:  &secret.Receipt,
	})
	if err != nil {
		return nil, err
	}
	return secret, nil
}

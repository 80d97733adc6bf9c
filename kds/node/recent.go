package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/evidence"
)

// maxRecent is how many key releases a node remembers, and how many refusals.
const maxRecent = 32

// decision is a key release or a refusal. The host can read it. So it holds only facts that the host also learns from its network,
// the metrics and the log.
type decision struct {
	Time  time.Time `json:"time"`
	From  string    `json:"from,omitempty"`  // the client's address
	Kind  string    `json:"kind,omitempty"`  // of the request; empty for a handshake
	Code  api.Code  `json:"code,omitempty"`  // empty for a release
	Stage string    `json:"stage,omitempty"` // the stage at which the handshake refused the evidence

	// These fields must stay hidden from the host. Only a node on the simulator fills them, because the simulator hides
	// nothing.
	Key        string `json:"key,omitempty"`
	Constraint string `json:"constraint,omitempty"`
	Reason     string `json:"reason,omitempty"`
	refusedBuild
}

// recentDecisions serves GET /recent on the admin listener. Releases and refusals have separate lists, so that many refusals
// cannot push out the releases, or the reverse.
type recentDecisions struct {
	slot      string
	simulated bool

	mu                 sync.Mutex
	releases, refusals []decision // the newest last
}

// add records a refusal if p is set, and otherwise a key release. The request may be nil.
func (r *recentDecisions) add(d decision, req *api.KeyRequest, p *api.Problem) {
	list := &r.releases
	if p != nil {
		list = &r.refusals
		d.Code = p.Code
	}
	if r.simulated && req != nil {
		d.Key = fmt.Sprintf("%.130s", req.Name)
		d.Constraint = fmt.Sprintf("%.130s", req.Constraint)
	}
	if r.simulated && p != nil {
		d.Reason = fmt.Sprintf("%.600s", p.Error())
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	d.Time = time.Now().UTC()
	excess := max(0, len(*list)-maxRecent+1) // the oldest entries make room for d
	*list = append((*list)[excess:], d)
}

// recordRefusedHandshake records a connection whose evidence this node has refused. It ignores other failures.
func (r *recentDecisions) recordRefusedHandshake(remote net.Addr, err error) {
	if p, ok := errors.AsType[*api.Problem](err); ok {
		r.add(decision{From: remote.String(), Stage: p.Stage}, nil, p)
	}
}

// withRecentRoute adds GET /recent to the admin handler. It also guards all routes but the health checks against DNS rebinding.
func (r *recentDecisions) withRecentRoute(admin http.Handler) http.Handler {
	return httpserver.RefuseRebinding(http.HandlerFunc(func(w http.ResponseWriter, req *http.Request) {
		if req.URL.Path != "/recent" || req.Method != http.MethodGet {
			admin.ServeHTTP(w, req)
			return
		}
		r.mu.Lock()
		// The copies are encoded after mu is released. They are not nil, so an empty list appears as [].
		answer := map[string]any{
			"slot":     r.slot,
			"releases": append([]decision{}, r.releases...),
			"refusals": append([]decision{}, r.refusals...),
		}
		r.mu.Unlock()
		w.Header().Set("Content-Type", "application/json")
		_ = json.NewEncoder(w).Encode(answer) // only the connection can fail
	}), "/healthz", "/readyz")
}

type clientAddressKey struct{}

// withClientAddress puts the address of each connection into the context of its requests.
func withClientAddress(s *http.Server) *http.Server {
	next := s.ConnContext
	s.ConnContext = func(ctx context.Context, c net.Conn) context.Context {
		return context.WithValue(next(ctx, c), clientAddressKey{}, c.RemoteAddr().String())
	}
	return s
}

// recordingService records the outcome of each request for a key, a secret or a certificate. It records other requests only
// if their evidence is refused, because a program that fails there never asks for its key. The console counts the metrics
// by the same rule.
type recordingService struct {
	*kds.Service
	recent *recentDecisions
	judge  *evidence.Judge
}

func (s recordingService) Release(ctx context.Context, ev api.Evidence, req api.KeyRequest) (api.KeyReply, error) {
	reply, err := s.Service.Release(ctx, ev, req)
	s.recordOutcome(ctx, ev, "key", req.Constraint, req.Name, err)
	return reply, err
}

func (s recordingService) ReadSecret(ctx context.Context, ev api.Evidence, req api.SecretRequest) (api.SecretReply, error) {
	reply, err := s.Service.ReadSecret(ctx, ev, req)
	s.recordOutcome(ctx, ev, "secret", req.Constraint, req.Name, err)
	return reply, err
}

func (s recordingService) Certificate(ctx context.Context, ev api.Evidence, req api.CertificateRequest) (api.CertificateReply, error) {
	reply, err := s.Service.Certificate(ctx, ev, req)
	s.recordOutcome(ctx, ev, "certificate", req.Constraint, "", err)
	return reply, err
}

func (s recordingService) Hold(ctx context.Context, ev api.Evidence, req api.HoldRequest) (api.HoldReply, error) {
	reply, err := s.Service.Hold(ctx, ev, req)
	s.recordIfEvidenceRefused(ctx, ev, "key holder", req.Constraint, req.Holder.Name, err)
	if reply.Key != nil {
		s.recordOutcome(ctx, ev, "key", req.Constraint, req.Holder.Name, nil)
	}
	return reply, err
}

func (s recordingService) ListSecrets(ctx context.Context, ev api.Evidence, req api.SecretListRequest) (api.SecretList, error) {
	reply, err := s.Service.ListSecrets(ctx, ev, req)
	s.recordIfEvidenceRefused(ctx, ev, "list of secrets", req.Constraint, "", err)
	return reply, err
}

func (s recordingService) Registers(ctx context.Context, ev api.Evidence, req api.RegisterRequest) (api.RegisterReply, error) {
	reply, err := s.Service.Registers(ctx, ev, req)
	s.recordIfEvidenceRefused(ctx, ev, "register", req.Constraint, "", err)
	return reply, err
}

func (s recordingService) recordIfEvidenceRefused(ctx context.Context, ev api.Evidence, kind, constraint, name string, err error) {
	if p, ok := errors.AsType[*api.Problem](err); ok && (p.Code == api.CodePolicyDenied || p.Code == api.CodeEvidenceRefused) {
		s.recordOutcome(ctx, ev, kind, constraint, name, err)
	}
}

func (s recordingService) recordOutcome(ctx context.Context, ev api.Evidence, kind, constraint, name string, err error) {
	from, _ := ctx.Value(clientAddressKey{}).(string)
	problem, _ := errors.AsType[*api.Problem](err) // every error of a Service is a Problem
	d := decision{From: from, Kind: kind}
	denied := problem != nil && problem.Code == api.CodePolicyDenied
	if denied && s.recent.simulated {
		d.refusedBuild = describeRefusedBuild(ctx, s.judge, ev, problem)
	}
	s.recent.add(d, &api.KeyRequest{Constraint: constraint, Name: name}, problem)
}

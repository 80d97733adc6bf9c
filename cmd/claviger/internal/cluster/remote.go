package cluster

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"strconv"
	"time"

	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/platform/clusterfile"
)

// Errors of a Remote.
var (
	ErrRejected = errServes // on the management port the key is unknown; on the API port the node serves
	ErrSilent   = errSilent
	ErrRefused  = errors.New("refuses") // an HTTP status other than success
)

// ErrForeign describes a machine that rejects the operator's management key.
var ErrForeign = errors.New("it does not accept your management key.\nIf another operator has that key, " +
	"ask them to add yours to cluster.yaml. Otherwise add a new machine, remove this one, and keep its disk until then")

// Site is an operators' folder, for commands outside this package.
type Site struct {
	Streams  *cli.Streams
	Dir, Sim string
	Timeout  time.Duration
	TakeOver bool
}

func (s *Site) flags() doorFlags { return doorFlags{sim: s.Sim, timeout: s.Timeout, dir: s.Dir} }

func (s *Site) open(key tls.Certificate) (*clusterFolder, error) {
	t := &clusterFolder{doorFlags: s.flags(), takeOver: s.TakeOver, streams: s.Streams, key: key}
	return t, t.readNodes()
}

// Bootstrap takes a bootstrap as far as the operators' keys allow, and reports whether more signatures are needed.
func (s *Site) Bootstrap(ctx context.Context, key tls.Certificate, operatorKeys []string, confirmed bool) (waits bool, err error) {
	t, err := s.open(key)
	if err != nil {
		return false, err
	}
	t.confirmed = confirmed
	file, _, err := t.bootstrap(ctx, operatorKeys)
	return file == nil, err
}

// StartNode verifies a node that does not serve yet, and starts it with the files in its folder.
func (s *Site) StartNode(ctx context.Context, key tls.Certificate, slot string) error {
	t, err := s.open(key)
	if err != nil {
		return err
	}
	n, err := t.node(slot)
	if err != nil {
		return err
	}
	file, err := clusterfile.Read(t.clusterFile())
	if err != nil {
		return err
	}
	if err := t.startJoining(ctx, n, file); !errors.Is(err, errServes) {
		return err
	}
	return nil
}

// Remote is a client of one machine's management API. Its answers are unverified until Site.Attest has succeeded.
type Remote struct{ c *doorClient }

// NewRemote returns a client that authenticates with key.
func NewRemote(address string, key tls.Certificate) Remote {
	c := newDoorClient(address, key)
	c.connectTime = 5 * time.Second
	return Remote{c}
}

// managementOf returns a client for the management port of the node with this API address.
func managementOf(apiAddress string, key tls.Certificate) Remote {
	host, text, _ := net.SplitHostPort(apiAddress)
	port, _ := strconv.Atoi(text)
	return NewRemote(hostPort(host, port-apiAbove+manageapi.ManagementAbove), key)
}

// Call gets JSON, or posts a message and gets JSON.
func (r Remote) Call(ctx context.Context, path string, message, answer any) error {
	return r.c.call(ctx, path, message, answer)
}

// Probe gets the unverified status over a new Remote. A server rejects a key after the client has finished its handshake, and the
// alert can get lost in a TCP reset. So a connection that breaks at that point counts as ErrRejected.
func (r Remote) Probe(ctx context.Context) (status manageapi.Status, err error) {
	if err = r.Call(ctx, manageapi.StatusPath, nil, &status); errors.Is(err, errSilent) && r.c.greeted.Load() && ctx.Err() == nil {
		r.c.greeted.Store(false) // a daemon that has just stopped does not answer a second time
		if err = r.Call(ctx, manageapi.StatusPath, nil, &status); errors.Is(err, errSilent) && r.c.greeted.Load() && ctx.Err() == nil {
			err = ErrRejected
		}
	}
	return status, err
}

// Stage writes files, and imports collateral. Each bundle has its own request, because messages are bounded.
func (r Remote) Stage(ctx context.Context, stage manageapi.Stage) error {
	for _, bundle := range stage.Collateral {
		if err := r.Call(ctx, manageapi.StagePath, manageapi.Stage{Holder: stage.Holder, Collateral: []manageapi.Bundle{bundle}}, new(bool)); err != nil {
			return err
		}
	}
	if stage.Collateral = nil; len(stage.Files) == 0 {
		return nil
	}
	return r.Call(ctx, manageapi.StagePath, stage, new(bool))
}

// Read passes at most size bytes of a resource to use, starting at offset.
func (r Remote) Read(ctx context.Context, path string, offset, size int64, use func(io.Reader) error) error {
	header := http.Header{}
	if offset > 0 {
		header.Set("Range", fmt.Sprintf("bytes=%d-", offset))
	}
	return r.c.exchangeWith(ctx, http.MethodGet, path, header, nil, size, func(answer *http.Response) error { return use(io.LimitReader(answer.Body, size)) })
}

// ReadLog returns the unescaped log after a position, which is a file and the bytes read of it, and advances the position.
func (r Remote) ReadLog(ctx context.Context, position *manageapi.Entry) (text []byte, err error) {
	var list []manageapi.Entry
	if err := r.Call(ctx, manageapi.LogsPath, nil, &list); err != nil {
		return nil, err
	}
	if n := len(list); n > 0 && (list[n-1].Name < position.Name || (list[n-1].Name == position.Name && list[n-1].Size < position.Size)) {
		*position = manageapi.Entry{} // the machine has a new disk
	}
	for _, e := range list[max(0, len(list)-2):] {
		if e.Name > position.Name && manageapi.LogName.MatchString(e.Name) {
			*position = manageapi.Entry{Name: e.Name}
		}
		if e.Name != position.Name || e.Size <= position.Size {
			continue
		}
		if err := r.Read(ctx, manageapi.LogsPath+e.Name, position.Size, min(e.Size-position.Size, manageapi.MaxMessage), func(body io.Reader) error {
			more, err := io.ReadAll(body)
			text, position.Size = append(text, more...), position.Size+int64(len(more))
			return err
		}); err != nil {
			return text, err
		}
	}
	return text, nil
}

// Attested is a process with genuine evidence. The caller must still check its code.
type Attested struct {
	Process    [64]byte // differs for each start of a daemon
	Simulated  bool
	Constraint string // names its code; may be empty
	Satisfies  func(constraints []string) error
	Status     manageapi.Status
}

// Attest verifies a machine's evidence. From then on, r talks only to that process.
func (s *Site) Attest(ctx context.Context, r Remote) (*Attested, error) {
	flags := s.flags()
	view, err := flags.examine(ctx, s.Streams, r.c, false, nil)
	if err != nil {
		return nil, err
	}
	a := &Attested{Process: *r.c.pinned.Load(), Simulated: view.Simulated, Constraint: view.Constraint, Satisfies: view.satisfies}
	if err := r.Call(ctx, manageapi.StatusPath, nil, &a.Status); err != nil { // the first status came before the verification
		return nil, err
	}
	return a, nil
}

package kdsd

import (
	"bytes"
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"path"
	"sync"
	"time"

	"github.com/claviger/claviger/cmd/internal/manage"
	"github.com/claviger/claviger/cmd/internal/manageapi"
	"github.com/claviger/claviger/internal/httpserver"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/node"
)

const (
	maxOrder     = 1 << 20  // bytes
	maxApprovals = 64 << 10 // bytes
)

var errNotYours = errors.New("this node does not accept your setup key")

// doorRoutes answers the requests at a door.
type doorRoutes struct {
	*doorServer
	prover  *manage.Prover
	merging sync.Mutex // of approvals
}

// serve opens the door. Stop waits until it is closed.
func (d *doorServer) serve(management *manage.Server) (stop func()) {
	server := management.HTTPServer((&doorRoutes{doorServer: d, prover: management.Prover}).handler())
	server.TLS.GetConfigForClient = sendClientsAway
	ctx, cancel := context.WithCancel(context.Background())
	var serving sync.WaitGroup
	serving.Go(func() { _ = server.Serve(ctx, d.listener) }) // it ends with the listener
	d.shut = sync.OnceFunc(func() {
		cancel()
		d.listener.Close() // now, because the API needs the port
	})
	d.log.Info("the setup endpoint is listening", "address", d.listener.Addr().String())
	return func() { d.shut(); serving.Wait() }
}

// sendClientsAway closes the connections of the API's clients without a word, as a node without a door does. They ask another node.
func sendClientsAway(hello *tls.ClientHelloInfo) (*tls.Config, error) {
	if hello.ServerName != manageapi.ServerName {
		return nil, errors.Join(errors.New("not a client of the setup endpoint"), hello.Conn.Close())
	}
	return nil, nil
}

func (d *doorRoutes) isYours(r *http.Request) bool { return d.obeys(manage.CallerKey(r.TLS)) }

func (d *doorRoutes) handler() http.Handler {
	mux := http.NewServeMux()
	for pattern, answer := range map[string]manage.Route{
		"GET " + manageapi.StatusPath: d.getStatus, "GET " + manageapi.EvidencePath: d.prover.GetEvidence, "GET " + manageapi.StatementPath: d.getStatement,
		"POST " + manageapi.ApprovalsPath: d.addApprovals, "POST " + manageapi.OrderPath: d.takeOrder, "GET " + manageapi.EventLogPath: d.prover.GetEventLog,
	} {
		mux.Handle(pattern, d.answer(answer, false))
	}
	for pattern, answer := range map[string]manage.Route{
		"GET " + manageapi.FilesPath + "{name...}": d.getFile, "PUT " + manageapi.FilesPath + "{name...}": d.putFile,
		"POST " + manageapi.ReleasePath: d.release,
	} {
		mux.Handle(pattern, d.answer(answer, true))
	}
	return mux
}

func (d *doorRoutes) answer(answer manage.Route, needsKey bool) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		d.settings.ReloadKeys()
		yours := d.isYours(r)
		if yours {
			d.locked(func() { d.visits++ })
			defer d.locked(func() { d.visits, d.visited = d.visits-1, time.Now() })
		}
		if d.isClosed() {
			panic(http.ErrAbortHandler)
		}
		if needsKey && !yours {
			httpserver.Refuse(w, http.StatusForbidden, "denied", errNotYours.Error())
		} else {
			answer.ServeHTTP(w, r)
		}
	}
}

func (d *doorRoutes) getStatus(_ http.ResponseWriter, r *http.Request) (any, error) {
	s := d.current()
	if !d.isYours(r) {
		return manageapi.Status{State: s.State, Awaits: s.Awaits, Claimed: d.settings.Claimed()}, nil
	}
	s.Claimed, s.Yours, s.Unfinished, s.Log = true, true, d.folder.Has(unfinishedFile), d.tail.read()
	return s, nil
}

func (d *doorRoutes) statement() (*node.Statement, error) {
	if s := d.current(); s.Awaits != node.ApprovalsFile {
		return nil, fmt.Errorf("this node is %s, and is not waiting for bootstrap approvals; run 'claviger cluster apply' to see the next step", s.State)
	}
	raw, err := d.folder.Read(manageapi.GenesisDir + node.StatementFile)
	if err != nil {
		return nil, err
	}
	var st node.Statement
	return &st, api.DecodeJSON(raw, manageapi.MaxMessage, &st)
}

func (d *doorRoutes) getStatement(http.ResponseWriter, *http.Request) (any, error) {
	return d.statement()
}

// addApprovals adds valid signatures to those in the file, so that nobody can take one away. It answers with the number of signers.
func (d *doorRoutes) addApprovals(w http.ResponseWriter, r *http.Request) (any, error) {
	var brought, before, all []api.Approval
	if err := manage.ReadJSON(w, r, maxApprovals, &brought); err != nil {
		return nil, err
	}
	d.merging.Lock()
	defer d.merging.Unlock()
	st, err := d.statement()
	if err != nil {
		return nil, err
	}
	m, err := api.ParseManifest(st.Manifest)
	if err != nil {
		return nil, err
	}
	messages, err := st.Messages()
	if err != nil {
		return nil, err
	}
	if len(m.Operators.Collect(messages[0], brought)) == 0 {
		return nil, errors.New("the upload has no operator's signature of this node's current statement; fetch the statement again")
	}
	raw, _ := d.folder.Read(manageapi.GenesisDir + node.ApprovalsFile)
	_ = json.Unmarshal(raw, &before) // there may be none yet
	signers := len(m.Operators.Keys)
	for _, message := range messages {
		valid := m.Operators.Collect(message, before, brought)
		all, signers = append(all, valid...), min(signers, len(valid))
	}
	if raw, err = json.Marshal(all); err != nil {
		return nil, err
	}
	if err := d.folder.Write(manageapi.GenesisDir+node.ApprovalsFile, bytes.NewReader(raw)); err != nil {
		return nil, err
	}
	if uint64(signers) >= m.Operators.Threshold {
		d.answered(node.ApprovalsFile)
	}
	return signers, nil
}

// answered notes that the node has a file to read. Until it asks for the next one, it awaits nothing.
func (d *doorRoutes) answered(file string) {
	d.locked(func() {
		if d.status.Awaits == file {
			d.status.Awaits, d.status.Problem = "", ""
		}
	})
}

func (d *doorRoutes) takeOrder(w http.ResponseWriter, r *http.Request) (any, error) {
	o := order{key: manage.CallerKey(r.TLS), done: make(chan error, 1)}
	if o.key == "" {
		return nil, errors.New("this request needs a setup key")
	}
	if !d.obeys(o.key) && !d.isFree() { // before a stranger's text is parsed
		return nil, errTaken
	}
	if err := manage.ReadJSON(w, r, maxOrder, &o.Order); err != nil {
		return nil, err
	}
	if err := d.check(&o.Order); err != nil {
		return nil, err
	}
	select {
	case d.orders <- o:
		return true, <-o.done
	case <-r.Context().Done():
		return nil, r.Context().Err()
	}
}

func (d *doorRoutes) release(http.ResponseWriter, *http.Request) (_ any, err error) {
	d.locked(func() {
		if d.status.State != manageapi.Holding {
			err = fmt.Errorf("this node is %s, and has no cluster to serve", d.status.State)
		} else if err = d.folder.Remove(unfinishedFile); err == nil && d.released != nil {
			close(d.released)
			d.released = nil
		}
	})
	return true, err
}

func (d *doorRoutes) putFile(w http.ResponseWriter, r *http.Request) (any, error) {
	name := r.PathValue("name")
	if !manageapi.Writable.MatchString(name) {
		return nil, fmt.Errorf("a node does not accept the file %.100q", name)
	}
	if r.ContentLength < 0 || r.ContentLength > manageapi.MaxFile {
		return nil, httpserver.ErrTooLarge
	}
	before := d.current()
	d.answered(path.Base(name)) // first, because the node may refuse the file at once
	err := d.folder.Write(name, r.Body)
	if err != nil && before.Awaits == path.Base(name) {
		d.awaits(before.Awaits, err)
	}
	return true, err
}

package console

import (
	"bytes"
	"context"
	"crypto/ed25519"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http/httptest"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/gorilla/mux"
	"golang.org/x/crypto/ssh"

	"github.com/claviger/claviger/cmd/claviger/internal/admin"
	"github.com/claviger/claviger/cmd/claviger/internal/cluster"
	"github.com/claviger/claviger/cmd/claviger/internal/connect"
	"github.com/claviger/claviger/cmd/internal/cli"
	"github.com/claviger/claviger/cmd/internal/cli/clitest"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/sim/simcluster"
	"github.com/claviger/claviger/internal/tcp"
	"github.com/claviger/claviger/internal/testing/faulttest"
	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
	"github.com/claviger/claviger/kds/govern/governtest"
)

type countingNetwork struct {
	faulttest.LossyNetwork
	dials atomic.Int64
}

func (n *countingNetwork) DialContext(ctx context.Context, network, addr string) (net.Conn, error) {
	n.dials.Add(1)
	return n.LossyNetwork.DialContext(ctx, network, addr)
}

// shop is a node with the team acme, and the console of the first of the two approvers of acme/shop.
type shop struct {
	t       *testing.T
	reader  *consoleReader
	network countingNetwork
	id      api.ID // of the policy
}

// withShop runs a test in fake time.
func withShop(t *testing.T, test func(s *shop)) {
	t.Chdir(t.TempDir())
	t.Setenv("PATH", "") // sign without starting ssh-keygen
	synctest.Test(t, func(t *testing.T) {
		s := &shop{t: t}
		t.Cleanup(tcp.Replace(&s.network))
		t.Cleanup(func() { time.Sleep(time.Hour) }) // of fake time: goroutines that wait for a timeout end
		world, err := sim.CreateWorld("world.json")
		s.must(err)
		nodes, err := simcluster.Start(t.Context(), world, "nodes", simcluster.Slots[:1], slog.New(slog.DiscardHandler))
		s.must(err)
		t.Cleanup(func() { nodes.Close() })
		file, err := json.Marshal(nodes.File())
		s.must(err)
		key, err := ssh.MarshalPrivateKey(ed25519.NewKeyFromSeed(bytes.Repeat([]byte{1}, 32)), "")
		s.must(err)
		clitest.Write(t, "cluster.json", string(file))
		clitest.Write(t, "operator", fmt.Sprintf("%x\n", nodes.Operator.Seed()))
		clitest.Write(t, "alice", string(pem.EncodeToMemory(key)))
		clitest.Write(t, "alice.pub", governtest.New(1).Text())

		streams := &cli.Streams{Env: []string{"CLAVIGER_SIM=world.json", "HOME=."}, Out: io.Discard, Err: io.Discard}
		addTeam := strings.Fields("cluster team acme --member alice.pub --key operator")
		var out strings.Builder
		if clitest.Program(cluster.Command)(t.Context(), addTeam, streams.Env, strings.NewReader(""), &out, &out) != 0 {
			t.Fatal(out.String())
		}
		flags := connect.Flags{Streams: streams, Timeout: time.Minute}
		s.reader, err = newConsoleReader(streams, &consoleFlags{cluster: flags, key: "alice", teams: []string{"acme"}})
		s.must(err)
		test(s)
	})
}

func (s *shop) must(err error) {
	s.t.Helper()
	if err != nil {
		s.t.Fatal(err)
	}
}

func entryText(image string) string {
	return fmt.Sprintf("{sgx: {enclave: %x}}", sim.App(image).MREnclave())
}

// submit creates or changes the policy past the gate, as an earlier release could, and returns the statement's hash.
func (s *shop) submit(entries []string, signers ...governtest.Person) (hash api.ID) {
	s.t.Helper()
	d, err := admin.ParseDocument(fmt.Appendf(nil, "policy: acme/shop\napprovers: {threshold: 2, keys: [%q, %q]}\nallow: [%s]\n",
		governtest.New(1).Text(), governtest.New(2).Text(), strings.Join(entries, ", ")))
	s.must(err)
	s.must(s.reader.Cluster.WithCompliantMember(s.t.Context(), func(ctx context.Context, v *connect.View) error {
		st := govern.Statement{Claviger: govern.Label, Kind: govern.Create, Cluster: v.Now.ClusterID, Epoch: v.Now.Epoch, Document: d}
		if !s.id.IsZero() {
			p, err := v.Client.Policy(ctx, s.id.String())
			s.must(err)
			st.Kind, st.Policy, st.After = govern.Change, p.ID, p.Last
			st.Expires = time.Now().AddDate(0, 0, 7).Format(time.DateOnly)
		}
		text, err := st.Marshal()
		s.must(err)
		hash = govern.Hash(text)
		_, err = v.Client.Govern(ctx, api.StatementRequest{Statement: string(text), Signatures: governtest.Signatures(text, signers...)})
		return err
	}))
	if s.id.IsZero() {
		s.id = hash
	}
	return hash
}

func (s *shop) readPolicy() policyView {
	s.t.Helper()
	req := httptest.NewRequestWithContext(s.t.Context(), "GET", "/", nil)
	view, err := s.reader.getPolicy(mux.SetURLVars(req, map[string]string{"id": s.id.String()}))
	s.must(err)
	return view.(policyView)
}

func (s *shop) readWeaknesses() []finding {
	s.t.Helper()
	_, err := s.reader.getPolicies(httptest.NewRequestWithContext(s.t.Context(), "GET", "/", nil))
	s.must(err)
	return s.reader.observed.weakPolicies
}

// The gate refuses a further build beside a weak entry, so the page must not offer the command that approves one.
func TestWeakEntryIsListedUntilRemovedAndFailsAPlan(t *testing.T) {
	withShop(t, func(s *shop) {
		alice, bob := governtest.New(1), governtest.New(2)
		weak := fmt.Sprintf("{tdx: {mrtd: %s, rtmr1: %[1]s, rtmr2: %[1]s}}", strings.Repeat("ab", 48))
		s.submit([]string{entryText("old"), weak}, alice)
		got := s.readWeaknesses()
		if len(got) != 1 || got[0].Link != "policies/"+s.id.String() || !strings.Contains(fmt.Sprint(got[0].For), "entry 2") {
			s.t.Errorf("weaknesses = %+v, want entry 2, with a link to the policy", got)
		}

		proposal := s.submit([]string{entryText("old"), weak, entryText("new")}, bob)
		if plan := s.readPolicy().Plans[proposal.String()]; plan.Command != "" || !strings.Contains(plan.Problem, "takes no further build") {
			s.t.Errorf("plan = %+v, want the gate's refusal and no command", plan)
		}

		s.submit([]string{entryText("old")}, alice, bob)
		if got := s.readWeaknesses(); len(got) != 0 {
			s.t.Errorf("after the entry was removed, weaknesses = %+v, want none", got)
		}
	})
}

func TestPlanNeitherSignsNorWritesAJournal(t *testing.T) {
	withShop(t, func(s *shop) {
		s.submit([]string{entryText("old")}, governtest.New(1))
		proposal := s.submit([]string{entryText("new")}, governtest.New(2))
		before, _ := filepath.Glob("*")
		if plan := s.readPolicy().Plans[proposal.String()]; plan.Command == "" {
			s.t.Fatalf("plan = %+v, want one with a command", plan)
		}
		if open := s.readPolicy().Policy.Open; len(open) != 1 || len(open[0].Signed) != 1 {
			s.t.Errorf("proposals = %+v, want one with its proposer's signature alone", open)
		}
		if after, _ := filepath.Glob("*"); !slices.Equal(before, after) {
			s.t.Errorf("the key's folder has %q, want only %q", after, before)
		}
	})
}

// The page repeats this read, and each connection costs an attestation.
func TestPlansShareAConnection(t *testing.T) {
	withShop(t, func(s *shop) {
		countDials := func() int64 {
			before := s.network.dials.Load()
			s.readPolicy()
			return s.network.dials.Load() - before
		}
		s.submit([]string{entryText("old")}, governtest.New(1))
		s.submit([]string{entryText("new")}, governtest.New(1))
		withOne := countDials()
		s.submit([]string{entryText("other")}, governtest.New(2))
		if withTwo := countDials(); withTwo != withOne {
			s.t.Errorf("%d connections with two proposals, want %d as with one", withTwo, withOne)
		}
	})
}

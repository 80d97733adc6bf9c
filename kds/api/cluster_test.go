package api

import (
	"errors"
	"strings"
	"testing"
)

// newClusterDescription is a genuine description of a cluster, with a changed node policy in force.
func newClusterDescription(t *testing.T) (*Cluster, ID) {
	t.Helper()
	m, s := testManifest(), newSigner(1)
	raw, err := m.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	id, err := ClusterID(raw, s.Public())
	if err != nil {
		t.Fatal(err)
	}
	change := &NodePolicyChange{Parent: 1, Constraints: []string{"C:cc", "C:dd"}}
	statement, err := NewAdmin(id, 3, 1, change)
	if err != nil {
		t.Fatal(err)
	}
	signed, err := (&SignedAdmin{Statement: statement, Approvals: Approve(statement, newSigner(9).PrivateKey)}).Marshal()
	if err != nil {
		t.Fatal(err)
	}
	c := &Cluster{
		ClusterID: id, Epoch: 3, Manifest: raw, IdentityKey: s.Public(), LogSize: 5, LogRoot: ID{4},
		NodePolicy: 2, NodePolicyNow: change.Constraints, PolicySigned: signed,
		Members: []Member{{Slot: "a", APIAddr: "a:1", TEE: "tdx", Measurement: "00", RTMR: []string{"0", "1", "2", "3"}, TCBStatus: "UpToDate"}},
		Tickets: []PendingTicket{{Slot: "b"}},
	}
	if c.Checkpoint, err = SignCheckpoint(s, id, c.Epoch, c.LogSize, c.LogRoot); err != nil {
		t.Fatal(err)
	}
	return c, id
}

// A node that describes another cluster than the pinned one is refused, whichever part of the document says so.
func TestDescriptionOfAnotherCluster(t *testing.T) {
	t.Parallel()
	c, id := newClusterDescription(t)
	m, err := c.Verify(id)
	if err != nil || m.Name != "test" {
		t.Fatalf("verify a genuine description: got %+v, %v; want the manifest named test", m, err)
	}
	other := testManifest()
	other.Nonce[0]++
	manifest, err := other.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	for name, tt := range map[string]struct {
		change func(*Cluster)
		want   error
	}{
		"only its id":       {func(c *Cluster) { c.ClusterID[0]++ }, ErrMembership},
		"only the manifest": {func(c *Cluster) { c.Manifest = manifest }, ErrMembership},
		"only the key":      {func(c *Cluster) { c.IdentityKey = newSigner(2).Public() }, ErrMembership},
		"a key cut short":   {func(c *Cluster) { c.IdentityKey = c.IdentityKey[:31] }, ErrMalformed},
		"the log's size":    {func(c *Cluster) { c.LogSize++ }, ErrSignature},
		"the log's root":    {func(c *Cluster) { c.LogRoot[0]++ }, ErrSignature},
		"the epoch":         {func(c *Cluster) { c.Epoch++ }, ErrSignature},
		"no signature":      {func(c *Cluster) { c.Checkpoint = nil }, ErrSignature},
	} {
		c, id := newClusterDescription(t)
		tt.change(c)
		if m, err := c.Verify(id); !errors.Is(err, tt.want) || m != nil {
			t.Errorf("%s: got %v, want %v and no result", name, err, tt.want)
		}
	}
	if _, err := c.Verify(ID{1}); !errors.Is(err, ErrMembership) {
		t.Errorf("another pinned id: got %v, want ErrMembership", err)
	}
}

// A description's node policy must have the version and the constraints that the operators signed.
func TestDescribedNodePolicy(t *testing.T) {
	t.Parallel()
	c, _ := newClusterDescription(t)
	p, err := c.Policy(testManifest())
	if err != nil {
		t.Fatalf("read the signed node policy: %v", err)
	}
	if p.Version != 2 || p.Constraints[0] != "C:cc" {
		t.Errorf("node policy = %+v, want version 2 that begins with C:cc", p)
	}
	if p.Epoch != 3 || p.Sequence != 1 {
		t.Errorf("epoch %d and sequence %d, want 3 and 1", p.Epoch, p.Sequence)
	}
	for name, change := range map[string]func(*Cluster){
		"another version":               func(c *Cluster) { c.NodePolicy = 3 },
		"other constraints":             func(c *Cluster) { c.NodePolicyNow = []string{"C:cc"} },
		"the manifest's own":            func(c *Cluster) { c.PolicySigned = nil },
		"signed for another cluster id": func(c *Cluster) { c.ClusterID[0]++ },
	} {
		c, _ := newClusterDescription(t)
		change(c)
		if p, err := c.Policy(testManifest()); err == nil || p.Version != 0 {
			t.Errorf("%s: got %+v, want an error and no policy", name, p)
		}
	}
	first := Cluster{NodePolicy: 1, NodePolicyNow: testManifest().NodePolicy}
	if p, err := first.Policy(testManifest()); err != nil || p.Version != 1 {
		t.Errorf("the manifest's own: got %+v, %v; want version 1", p, err)
	}
}

// CheckForm bounds a description and rejects unsafe text, because commands print it on terminals.
func TestCheckForm(t *testing.T) {
	t.Parallel()
	most := func(c *Cluster) {
		for len(c.Members) < MaxMembers {
			c.Members = append(c.Members, Member{Slot: "a", APIAddr: "a:1"})
		}
		c.Voters, c.NodePolicyNow = make([]ID, MaxMembers), make([]string, MaxNodePolicy)
	}
	for name, tt := range map[string]struct {
		change func(*Cluster)
		good   bool
	}{
		"as it is":             {func(*Cluster) {}, true},
		"as many as there are": {most, true},
		"no RTMRs":             {func(c *Cluster) { c.Members[0].RTMR = nil }, true},
		"nothing of its TEE":   {func(c *Cluster) { c.Members[0].TEE = "" }, true},
		"a member too many":    {func(c *Cluster) { most(c); c.Members = append(c.Members, c.Members[0]) }, false},
		"a voter too many":     {func(c *Cluster) { most(c); c.Voters = append(c.Voters, ID{}) }, false},
		"a constraint more":    {func(c *Cluster) { most(c); c.NodePolicyNow = append(c.NodePolicyNow, "") }, false},
		"slot":                 {func(c *Cluster) { c.Members[0].Slot = "A" }, false},
		"address":              {func(c *Cluster) { c.Members[0].APIAddr = "a b" }, false},
		"three RTMRs":          {func(c *Cluster) { c.Members[0].RTMR = []string{"0", "1", "2"} }, false},
		"TEE":                  {func(c *Cluster) { c.Members[0].TEE = "\x1b[2J" }, false},
		"measurement":          {func(c *Cluster) { c.Members[0].Measurement = "0 0" }, false},
		"an RTMR":              {func(c *Cluster) { c.Members[0].RTMR[3] = "0\n" }, false},
		"TCB status":           {func(c *Cluster) { c.Members[0].TCBStatus = strings.Repeat("x", MaxName+1) }, false},
		"a ticket":             {func(c *Cluster) { c.Tickets[0].Slot = "" }, false},
	} {
		c, _ := newClusterDescription(t)
		tt.change(c)
		err := c.CheckForm()
		if (err == nil) != tt.good {
			t.Errorf("%s: got %v, want accepted: %t", name, err, tt.good)
		}
		if err != nil && !errors.Is(err, ErrMalformed) {
			t.Errorf("%s: got %v, want ErrMalformed", name, err)
		}
	}
}

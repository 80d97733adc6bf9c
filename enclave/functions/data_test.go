package functions

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/enclave/functions/client"
)

func hashesOf(codes ...string) (list []client.CodeHash) {
	for _, code := range codes {
		list = append(list, client.HashCode([]byte(code)))
	}
	return list
}

// projectOwner deploys versions of project p, each under the next sequence number.
type projectOwner struct {
	*testHost
	sequence uint64
	origins  []client.CodeHash // the origins of the deployed code's data, as the runtime reports them
}

func newProjectOwner(t *testing.T, change ...func(*Config)) *projectOwner {
	t.Helper()
	return &projectOwner{testHost: newLocalTestHost(t, change...)}
}

// deployNext deploys code, and returns a client of it that requires no data promise.
func (o *projectOwner) deployNext(code string, s client.Settings) *client.Client {
	o.t.Helper()
	c := o.client("p", code)
	d, err := c.DeployWith(o.t.Context(), o.owner, "p", []byte(code), o.sequence+1, s)
	if err != nil || d.Sequence != o.sequence+1 {
		o.t.Fatalf("deploying %.20s with %+v: %+v, %v", code, s, d, err)
	}
	o.sequence, o.origins = d.Sequence, d.Origins
	return c
}

// expectDeployError checks that a deployment fails with the error want.
func (o *projectOwner) expectDeployError(want error, code string, s client.Settings) {
	o.t.Helper()
	if _, err := o.client("p", code).DeployWith(o.t.Context(), o.owner, "p", []byte(code), o.sequence+1, s); !errors.Is(err, want) {
		o.t.Errorf("deploying %.20s with %+v: %v; want %v", code, s, err, want)
	}
}

// RoundTrip calls the host that runs now.
func (o *projectOwner) RoundTrip(r *http.Request) (*http.Response, error) {
	return handlerTransport{o.host.Handler()}.RoundTrip(r)
}

func (o *projectOwner) restartHost() {
	o.t.Helper()
	if err := o.host.Close(); err != nil {
		o.t.Fatal(err)
	}
	o.startHost()
}

func checkResult(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("the call returned %s, want %s", got, want)
	}
}

var codeOwnsData = client.Settings{Data: client.DataCode}

// With "data: code", no later deployment lets the owner read or change what callers have stored, or get the code's key.
func TestOwnerCannotReadDataOfCode(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	good := o.deployNext("good", codeOwnsData)
	mustCall(t, good, "put", "secret", "of a caller")
	key := mustCall(t, good, "codeKey")
	// In Continues and Discards, the zero hash stands for the project-wide data.
	for _, s := range []client.Settings{
		{}, {Data: client.DataProject}, codeOwnsData, {Data: client.DataCode, Continues: hashesOf("good")}, {Data: client.DataCode, Continues: []client.CodeHash{{}}},
		{Data: client.DataCode, Continues: append(hashesOf("good"), client.CodeHash{}), Discards: hashesOf("other")},
	} {
		evil := o.deployNext("evil", s)
		checkResult(t, mustCall(t, evil, "get", "secret"), "null")
		checkResult(t, mustCall(t, evil, "list", ""), "[]")
		if mustCall(t, evil, "codeKey") == key {
			t.Errorf("%+v: two versions have one key", s)
		}
		// Code cannot release another version's data to itself.
		mustCall(t, evil, "release", client.HashCode([]byte("evil")).String(), "")
		checkResult(t, mustCall(t, o.deployNext("evil", s), "get", "secret"), "null")
		// What it stores under the same name leaves the good code's data alone.
		mustCall(t, evil, "put", "secret", "forged")
		mustCall(t, evil, "list", "secret") // deletes it
		o.restartHost()
	}
	good = o.deployNext("good", codeOwnsData)
	checkResult(t, mustCall(t, good, "get", "secret"), `"of a caller"`)
	checkResult(t, mustCall(t, good, "codeKey"), key)
}

// An owner can plant entries in a version's data by releasing them from other code. Callers who require that only trusted code
// wrote the data detect this, even after a later deployment omits Continues.
func TestForgedDataIsSeen(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	evil := o.deployNext("evil", codeOwnsData)
	mustCall(t, evil, "put", "admin", "the owner")
	mustCall(t, evil, "release", client.HashCode([]byte("relay")).String(), "")
	relay := o.deployNext("relay", client.Settings{Data: client.DataCode, Continues: hashesOf("evil")})
	checkResult(t, mustCall(t, relay, "get", "admin"), `"the owner"`)
	mustCall(t, relay, "release", client.HashCode([]byte("good")).String(), "adm")
	o.deployNext("good", client.Settings{Data: client.DataCode, Continues: hashesOf("relay")})
	demanding := o.client("p", "good")
	demanding.Target.Promise = client.DataCode
	demanding.HTTP.Transport = o
	if e := expectRefusal(t, demanding, client.CodePromise, "get", "admin"); !errors.Is(e, client.ErrPromise) || e.InForce != demanding.Target.Code {
		t.Errorf("refusal = %+v, want ErrPromise with the deployed code's hash", e)
	}
	o.deployNext("good", codeOwnsData)
	o.restartHost()
	renewSession(t, demanding)
	expectRefusal(t, demanding, client.CodePromise, "get", "admin")
	demanding.Target.Codes = hashesOf("relay")
	expectRefusal(t, demanding, client.CodePromise, "get", "admin")
	if len(o.origins) != 2 {
		t.Errorf("origins of the data = %v, want 2 code hashes", o.origins)
	}
	demanding.Target.Codes = o.origins
	checkResult(t, mustCall(t, demanding, "get", "admin"), `"the owner"`)

	// Once the planted data is discarded, the caller accepts the code again.
	o.deployNext("relay", client.Settings{Data: client.DataCode, Discards: hashesOf("good")})
	o.deployNext("good", codeOwnsData)
	demanding.Target.Codes = nil
	checkResult(t, mustCall(t, demanding, "get", "admin"), "null")

	// Project-wide data could come from any code, so the caller must trust it explicitly, with the zero hash.
	mustCall(t, o.deployNext("evil", client.Settings{}), "put", "admin", "the owner")
	o.deployNext("good", client.Settings{Data: client.DataCode, Continues: []client.CodeHash{{}}})
	expectRefusal(t, demanding, client.CodePromise, "get", "admin")
	demanding.Target.Codes = []client.CodeHash{{}}
	checkResult(t, mustCall(t, demanding, "get", "admin"), `"the owner"`)
}

// TestNextVersionGetsOnlyReleasedData: the next version gets what the last one has released to it, by prefix, and nothing else.
func TestNextVersionGetsOnlyReleasedData(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	one := o.deployNext("1", codeOwnsData)
	for i := range 40 { // more data than one transaction takes over
		mustCall(t, one, "put", fmt.Sprintf("a/%02d", i), strings.Repeat("x", 100_000))
	}
	mustCall(t, one, "put", "b", "stays")
	mustCall(t, one, "put", "c", "old")
	next := client.HashCode([]byte("2")).String()
	mustCall(t, one, "release", next, "a/")
	mustCall(t, one, "release", next, "c")
	two := o.deployNext("2", codeOwnsData) // without Continues, it gets no data
	checkResult(t, mustCall(t, two, "list", ""), "[]")
	mustCall(t, two, "put", "c", "new")
	o.deployNext("2", client.Settings{Data: client.DataSealed, Continues: hashesOf("1")})
	o.restartHost()
	two = o.client("p", "2")
	for i := range 40 {
		if got := mustCall(t, two, "get", fmt.Sprintf("a/%02d", i)); len(got) != 100_002 {
			t.Fatalf("entry %d: %.20s, want a value of 100000 bytes", i, got)
		}
	}
	checkResult(t, mustCall(t, two, "get", "b"), "null")
	checkResult(t, mustCall(t, two, "get", "c"), `"new"`)
}

// A project that switches to "data: code" can take over its project-wide data, which other code then no longer sees.
func TestSharedDataBecomesOwn(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	one := o.deployNext("1", client.Settings{})
	mustCall(t, one, "put", "k", "v")
	key := mustCall(t, one, "key")
	two := o.deployNext("2", client.Settings{Data: client.DataCode, Continues: []client.CodeHash{{}}})
	checkResult(t, mustCall(t, two, "get", "k"), `"v"`)
	checkResult(t, mustCall(t, two, "key"), key)
	checkResult(t, mustCall(t, o.deployNext("1", client.Settings{}), "get", "k"), "null")
}

// Discarding the data of other versions frees its quota. A deployment cannot discard or continue its own data.
func TestDiscard(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t, func(c *Config) { c.ProjectBytes = 1 << 20 })
	full := strings.Repeat("x", 900_000)
	mustCall(t, o.deployNext("1", codeOwnsData), "put", "k", full)
	two := o.deployNext("2", codeOwnsData)
	expectRefusal(t, two, client.CodeStorageFull, "put", "k", full)
	o.expectDeployError(client.ErrFormat, "2", client.Settings{Data: client.DataCode, Discards: hashesOf("2")})
	o.expectDeployError(client.ErrFormat, "2", client.Settings{Discards: []client.CodeHash{{}}})
	o.expectDeployError(client.ErrFormat, "2", client.Settings{Data: client.DataCode, Continues: hashesOf("2")})
	two = o.deployNext("2", client.Settings{Data: client.DataCode, Discards: append(hashesOf("1"), client.CodeHash{})})
	mustCall(t, two, "put", "k", full)
	checkResult(t, mustCall(t, o.deployNext("1", codeOwnsData), "get", "k"), "null")
}

// A project with "data: sealed" accepts neither other code nor a weaker promise, even after a restart.
func TestSealed(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	sealed := client.Settings{Data: client.DataSealed}
	c := o.deployNext("good", sealed)
	mustCall(t, c, "put", "k", "v")
	for range 2 {
		for _, s := range []client.Settings{{}, codeOwnsData, sealed} {
			o.expectDeployError(client.ErrSealed, "evil", s)
		}
		o.expectDeployError(client.ErrSealed, "good", codeOwnsData)
		o.expectDeployError(client.ErrSealed, "good", client.Settings{})
		o.restartHost()
	}
	checkResult(t, mustCall(t, o.deployNext("good", sealed), "get", "k"), `"v"`)
}

// TestCallRequiresTheOwnersPromises: a call runs only if the owner promised as much as the caller demands.
func TestCallRequiresTheOwnersPromises(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	levels := []string{"", client.DataProject, client.DataCode, client.DataSealed}
	for made, data := range levels {
		c := o.deployNext("1", client.Settings{Data: data})
		for demanded, promise := range levels {
			c.Target.Promise = promise
			if demanded <= max(made, 1) { // the empty setting means DataProject
				mustCall(t, c, "echo")
				continue
			}
			if e := expectRefusal(t, c, client.CodePromise, "echo"); e.InForce != c.Target.Code {
				t.Errorf("requiring %q of a project with %q: refusal %+v, want the deployed code's hash in it", promise, data, e)
			}
		}
		c.Target.Promise = "everything"
		expectRefusal(t, c, client.CodePromise, "echo")
	}
	if n := o.runner.ran.Load(); n != 2+2+3+4 { // the demands that each of the four settings satisfies
		t.Errorf("%d calls ran, want 11", n)
	}
}

// A caller who pins two versions keeps working across the upgrade between them, and each call runs once.
func TestPinnedSet(t *testing.T) {
	t.Parallel()
	o := newProjectOwner(t)
	mustCall(t, o.deployNext("1", codeOwnsData), "release", client.HashCode([]byte("2")).String(), "")
	c := o.client("p", "1")
	c.Target.Codes, c.Target.Promise = hashesOf("2"), client.DataCode
	posts := 0
	c.HTTP.Transport = postCounter{c.HTTP.Transport, &posts}
	mustCall(t, c, "add", "n")
	o.deployNext("2", client.Settings{Data: client.DataCode, Continues: hashesOf("1")})
	mustCall(t, c, "add", "n")
	checkResult(t, mustCall(t, c, "version"), `"2"`)
	checkResult(t, mustCall(t, c, "get", "n"), `"xx"`)
	if posts != 5 {
		t.Errorf("four calls took %d requests; want one more, for the new code", posts)
	}
	o.deployNext("3", codeOwnsData)
	if e := expectRefusal(t, c, client.CodeHashMismatch, "version"); e.InForce != client.HashCode([]byte("3")) {
		t.Errorf("refusal = %+v, want the hash of version 3 in it", e)
	}
}

type postCounter struct {
	http.RoundTripper
	posts *int
}

func (c postCounter) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodPost {
		*c.posts++
	}
	return c.RoundTripper.RoundTrip(r)
}

// An entry keeps its expiry time when the next version takes it over.
func TestExpiryIsHandedOver(t *testing.T) {
	t.Parallel()
	clock := newClock()
	o := newProjectOwner(t, func(c *Config) { c.Clock = clock.now })
	one := o.deployNext("1", codeOwnsData)
	mustCall(t, one, "lend", "a", "1", "10s")
	mustCall(t, one, "put", "b", "2")
	mustCall(t, one, "release", client.HashCode([]byte("2")).String(), "")
	two := o.deployNext("2", client.Settings{Data: client.DataCode, Continues: hashesOf("1")})
	checkResult(t, mustCall(t, two, "get", "a"), `"1"`)
	clock.advance(10 * time.Second)
	checkResult(t, mustCall(t, two, "get", "a"), "null")
	checkResult(t, mustCall(t, two, "get", "b"), `"2"`)
	o.deployNext("3", client.Settings{Data: client.DataCode, Discards: hashesOf("1", "2")})
	if n := o.countRecords("p"); n != 8 {
		t.Errorf("%d extra records are left, want only the 8 for the deployment, its code, the state and the two earlier versions", n-8)
	}
}

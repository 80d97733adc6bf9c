package functions

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"
)

func hashesOf(codes ...string) (list []CodeHash) {
	for _, code := range codes {
		list = append(list, HashCode([]byte(code)))
	}
	return list
}

// owner deploys versions of project p, each under the next sequence number.
type owner struct {
	*world
	sequence uint64
	origins  []CodeHash // the origins of the deployed code's data, as the runtime reports them
}

func newOwner(t *testing.T, change ...func(*Config)) *owner {
	t.Helper()
	return &owner{world: newLocalWorld(t, change...)}
}

// deploys deploys code, and returns a client of it that requires no data promise.
func (o *owner) deploys(code string, s Settings) *Client {
	o.t.Helper()
	c := o.client("p", code)
	d, err := c.DeployWith(o.t.Context(), o.owner, "p", []byte(code), o.sequence+1, s)
	if err != nil || d.Sequence != o.sequence+1 {
		o.t.Fatalf("deploying %.20s with %+v: %+v, %v", code, s, d, err)
	}
	o.sequence, o.origins = d.Sequence, d.Origins
	return c
}

// refusedWith checks that a deployment fails with the error want.
func (o *owner) refusedWith(want error, code string, s Settings) {
	o.t.Helper()
	if _, err := o.client("p", code).DeployWith(o.t.Context(), o.owner, "p", []byte(code), o.sequence+1, s); !errors.Is(err, want) {
		o.t.Errorf("deploying %.20s with %+v: %v; want %v", code, s, err, want)
	}
}

// RoundTrip calls the host that runs now.
func (o *owner) RoundTrip(r *http.Request) (*http.Response, error) {
	return local{o.host.Handler()}.RoundTrip(r)
}

func (o *owner) restarts() {
	o.t.Helper()
	if err := o.host.Close(); err != nil {
		o.t.Fatal(err)
	}
	o.start()
}

func want(t *testing.T, got, want string) {
	t.Helper()
	if got != want {
		t.Errorf("the call returned %s, want %s", got, want)
	}
}

var ofCode = Settings{Data: DataCode}

// With "data: code", no later deployment lets the owner read or change what callers have stored, or get the code's key.
func TestOwnerCannotReadDataOfCode(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	good := o.deploys("good", ofCode)
	call(t, good, "put", "secret", "of a caller")
	key := call(t, good, "codeKey")
	for _, s := range []Settings{
		{}, {Data: DataProject}, ofCode, {Data: DataCode, Continues: hashesOf("good")}, {Data: DataCode, Continues: []CodeHash{{}}},
		{Data: DataCode, Continues: append(hashesOf("good"), CodeHash{}), Discards: hashesOf("other")},
	} {
		evil := o.deploys("evil", s)
		want(t, call(t, evil, "get", "secret"), "null")
		want(t, call(t, evil, "list", ""), "[]")
		if call(t, evil, "codeKey") == key {
			t.Errorf("%+v: two versions have one key", s)
		}
		// Code cannot release another version's data to itself.
		call(t, evil, "release", HashCode([]byte("evil")).String(), "")
		want(t, call(t, o.deploys("evil", s), "get", "secret"), "null")
		// What it stores under the same name leaves the good code's data alone.
		call(t, evil, "put", "secret", "forged")
		call(t, evil, "list", "secret") // deletes it
		o.restarts()
	}
	good = o.deploys("good", ofCode)
	want(t, call(t, good, "get", "secret"), `"of a caller"`)
	want(t, call(t, good, "codeKey"), key)
}

// An owner can plant entries in a version's data by releasing them from other code. Callers who require that only trusted code
// wrote the data detect this, even after a later deployment omits Continues.
func TestForgedDataIsSeen(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	evil := o.deploys("evil", ofCode)
	call(t, evil, "put", "admin", "the owner")
	call(t, evil, "release", HashCode([]byte("relay")).String(), "")
	relay := o.deploys("relay", Settings{Data: DataCode, Continues: hashesOf("evil")})
	want(t, call(t, relay, "get", "admin"), `"the owner"`)
	call(t, relay, "release", HashCode([]byte("good")).String(), "adm")
	o.deploys("good", Settings{Data: DataCode, Continues: hashesOf("relay")})
	demanding := o.client("p", "good")
	demanding.Target.Promise = DataCode
	demanding.HTTP.Transport = o
	if e := refused(t, demanding, CodePromise, "get", "admin"); !errors.Is(e, ErrPromise) || e.InForce != demanding.Target.Code {
		t.Errorf("refusal = %+v, want ErrPromise with the deployed code's hash", e)
	}
	o.deploys("good", ofCode)
	o.restarts()
	refused(t, demanding, CodePromise, "get", "admin")
	demanding.Target.Codes = hashesOf("relay")
	refused(t, demanding, CodePromise, "get", "admin")
	if len(o.origins) != 2 {
		t.Errorf("origins of the data = %v, want 2 code hashes", o.origins)
	}
	demanding.Target.Codes = o.origins
	want(t, call(t, demanding, "get", "admin"), `"the owner"`)

	// Once the planted data is discarded, the caller accepts the code again.
	o.deploys("relay", Settings{Data: DataCode, Discards: hashesOf("good")})
	o.deploys("good", ofCode)
	demanding.Target.Codes = nil
	want(t, call(t, demanding, "get", "admin"), "null")

	// Project-wide data could come from any code, so the caller must trust it explicitly, with the zero hash.
	call(t, o.deploys("evil", Settings{}), "put", "admin", "the owner")
	o.deploys("good", Settings{Data: DataCode, Continues: []CodeHash{{}}})
	refused(t, demanding, CodePromise, "get", "admin")
	demanding.Target.Codes = []CodeHash{{}}
	want(t, call(t, demanding, "get", "admin"), `"the owner"`)
}

// TestNextVersionGetsOnlyReleasedData: the next version gets what the last one has released to it, by prefix, and nothing else.
func TestNextVersionGetsOnlyReleasedData(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	one := o.deploys("1", ofCode)
	for i := range 40 { // more data than one transaction takes over
		call(t, one, "put", fmt.Sprintf("a/%02d", i), strings.Repeat("x", 100_000))
	}
	call(t, one, "put", "b", "stays")
	call(t, one, "put", "c", "old")
	next := HashCode([]byte("2")).String()
	call(t, one, "release", next, "a/")
	call(t, one, "release", next, "c")
	two := o.deploys("2", ofCode) // without Continues, it gets no data
	want(t, call(t, two, "list", ""), "[]")
	call(t, two, "put", "c", "new")
	o.deploys("2", Settings{Data: DataSealed, Continues: hashesOf("1")})
	o.restarts()
	two = o.client("p", "2")
	for i := range 40 {
		if got := call(t, two, "get", fmt.Sprintf("a/%02d", i)); len(got) != 100_002 {
			t.Fatalf("entry %d: %.20s, want a value of 100000 bytes", i, got)
		}
	}
	want(t, call(t, two, "get", "b"), "null")
	want(t, call(t, two, "get", "c"), `"new"`)
}

// A project that switches to "data: code" can take over its project-wide data, which other code then no longer sees.
func TestSharedDataBecomesOwn(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	one := o.deploys("1", Settings{})
	call(t, one, "put", "k", "v")
	key := call(t, one, "key")
	two := o.deploys("2", Settings{Data: DataCode, Continues: []CodeHash{{}}})
	want(t, call(t, two, "get", "k"), `"v"`)
	want(t, call(t, two, "key"), key)
	want(t, call(t, o.deploys("1", Settings{}), "get", "k"), "null")
}

// Discarding the data of other versions frees its quota. A deployment cannot discard or continue its own data.
func TestDiscard(t *testing.T) {
	t.Parallel()
	o := newOwner(t, func(c *Config) { c.ProjectBytes = 1 << 20 })
	full := strings.Repeat("x", 900_000)
	call(t, o.deploys("1", ofCode), "put", "k", full)
	two := o.deploys("2", ofCode)
	refused(t, two, CodeStorageFull, "put", "k", full)
	o.refusedWith(ErrFormat, "2", Settings{Data: DataCode, Discards: hashesOf("2")})
	o.refusedWith(ErrFormat, "2", Settings{Discards: []CodeHash{{}}})
	o.refusedWith(ErrFormat, "2", Settings{Data: DataCode, Continues: hashesOf("2")})
	two = o.deploys("2", Settings{Data: DataCode, Discards: append(hashesOf("1"), CodeHash{})})
	call(t, two, "put", "k", full)
	want(t, call(t, o.deploys("1", ofCode), "get", "k"), "null")
}

// A project with "data: sealed" accepts neither other code nor a weaker promise, even after a restart.
func TestSealed(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	sealed := Settings{Data: DataSealed}
	c := o.deploys("good", sealed)
	call(t, c, "put", "k", "v")
	for range 2 {
		for _, s := range []Settings{{}, ofCode, sealed} {
			o.refusedWith(ErrSealed, "evil", s)
		}
		o.refusedWith(ErrSealed, "good", ofCode)
		o.refusedWith(ErrSealed, "good", Settings{})
		o.restarts()
	}
	want(t, call(t, o.deploys("good", sealed), "get", "k"), `"v"`)
}

// TestPromises: a call runs only if the owner promised as much as the caller demands.
func TestPromises(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	levels := []string{"", DataProject, DataCode, DataSealed}
	for made, data := range levels {
		c := o.deploys("1", Settings{Data: data})
		for demanded, promise := range levels {
			c.Target.Promise = promise
			if demanded <= max(made, 1) {
				call(t, c, "echo")
				continue
			}
			if e := refused(t, c, CodePromise, "echo"); e.InForce != c.Target.Code {
				t.Errorf("requiring %q of a project with %q: refusal %+v, want the deployed code's hash in it", promise, data, e)
			}
		}
		c.Target.Promise = "everything"
		refused(t, c, CodePromise, "echo")
	}
	if n := o.runner.ran.Load(); n != 2+2+3+4 {
		t.Errorf("%d calls ran, want 11", n)
	}
}

// A caller who pins two versions keeps working across the upgrade between them, and each call runs once.
func TestPinnedSet(t *testing.T) {
	t.Parallel()
	o := newOwner(t)
	call(t, o.deploys("1", ofCode), "release", HashCode([]byte("2")).String(), "")
	c := o.client("p", "1")
	c.Target.Codes, c.Target.Promise = hashesOf("2"), DataCode
	posts := 0
	c.HTTP.Transport = counted{c.HTTP.Transport, &posts}
	call(t, c, "add", "n")
	o.deploys("2", Settings{Data: DataCode, Continues: hashesOf("1")})
	call(t, c, "add", "n")
	want(t, call(t, c, "version"), `"2"`)
	want(t, call(t, c, "get", "n"), `"xx"`)
	if posts != 5 {
		t.Errorf("four calls took %d requests; want one more, for the new code", posts)
	}
	o.deploys("3", ofCode)
	if e := refused(t, c, CodeHashMismatch, "version"); e.InForce != HashCode([]byte("3")) {
		t.Errorf("refusal = %+v, want the hash of version 3 in it", e)
	}
}

type counted struct {
	http.RoundTripper
	posts *int
}

func (c counted) RoundTrip(r *http.Request) (*http.Response, error) {
	if r.Method == http.MethodPost {
		*c.posts++
	}
	return c.RoundTripper.RoundTrip(r)
}

// An entry keeps its expiry time when the next version takes it over.
func TestExpiryIsHandedOver(t *testing.T) {
	t.Parallel()
	clock := newClock()
	o := newOwner(t, func(c *Config) { c.Clock = clock.now })
	one := o.deploys("1", ofCode)
	call(t, one, "lend", "a", "1", "10s")
	call(t, one, "put", "b", "2")
	call(t, one, "release", HashCode([]byte("2")).String(), "")
	two := o.deploys("2", Settings{Data: DataCode, Continues: hashesOf("1")})
	want(t, call(t, two, "get", "a"), `"1"`)
	clock.advance(10 * time.Second)
	want(t, call(t, two, "get", "a"), "null")
	want(t, call(t, two, "get", "b"), `"2"`)
	o.deploys("3", Settings{Data: DataCode, Discards: hashesOf("1", "2")})
	if n := o.records("p"); n != 8 {
		t.Errorf("%d extra records are left, want only the 8 for the deployment, its code, the state and the two earlier versions", n-8)
	}
}

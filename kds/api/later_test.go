package api

import (
	"encoding/json"
	"errors"
	"fmt"
	"math/rand/v2"
	"reflect"
	"strings"
	"testing"
	"time"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/kds/api/releasedtest"
)

// These types simulate messages of future revisions (1001 and later), with additional fields at every depth.
type (
	laterKeyReply struct {
		KeyReply
		Receipt laterReceipt `json:"receipt"`
		Binding string       `json:"binding,omitempty" since:"1001"`
	}
	laterReceipt struct {
		Receipt
		Witnesses []laterWitness `json:"witnesses,omitempty" since:"1002"`
	}
	laterWitness struct {
		Name string `json:"name"`
		Seen uint64 `json:"seen,omitempty" since:"1003"`
	}
	laterCluster struct {
		Cluster
		Members []laterMember `json:"members"`
		Policy  *laterPolicy  `json:"policy,omitempty" since:"1001"`
	}
	laterMember struct {
		Member
		Zone  string       `json:"zone,omitempty" since:"1001"`
		Disks []laterDisk  `json:"disks,omitempty" since:"1002"`
		Clock *laterPolicy `json:"clock,omitempty" since:"1001"`
	}
	laterDisk struct {
		Free uint64 `json:"free"`
	}
	laterPolicy struct {
		Version uint64         `json:"version"`
		More    []laterWitness `json:"more,omitempty" since:"1002"`
	}
	laterProblem struct {
		Problem
		Failures []laterFailure `json:"failures,omitempty"`
		Wait     uint64         `json:"wait,omitempty" since:"1001"`
	}
	laterFailure struct {
		Failure
		Docs string `json:"docs,omitempty" since:"1001"`
	}
)

// fillRandomly puts random values into everything that an encoder sees.
func fillRandomly(v reflect.Value, r *rand.Rand) {
	switch at := v.Addr().Interface().(type) {
	case *time.Time:
		*at = time.Unix(r.Int64N(1<<32), 0).UTC()
		return
	case *json.RawMessage:
		*at = json.RawMessage(fmt.Sprintf(`{"tee":%d}`, r.IntN(9)))
		return
	case *Code:
		*at = firstCodes[r.IntN(len(firstCodes))]
		return
	}
	switch v.Kind() {
	case reflect.Bool:
		v.SetBool(r.IntN(2) == 0)
	case reflect.Int:
		v.SetInt(r.Int64N(600))
	case reflect.Uint8, reflect.Uint64:
		v.SetUint(r.Uint64() >> r.IntN(64))
	case reflect.String:
		v.SetString([]string{"", "name", "<ü\u2028\">", strings.Repeat("x", r.IntN(9))}[r.IntN(4)])
	case reflect.Pointer:
		if r.IntN(2) == 0 {
			v.Set(reflect.New(v.Type().Elem()))
			fillRandomly(v.Elem(), r)
		}
	case reflect.Slice:
		if n := r.IntN(4); n > 0 {
			v.Set(reflect.MakeSlice(v.Type(), n-1, n))
		}
		fallthrough
	case reflect.Array:
		for i := range v.Len() {
			fillRandomly(v.Index(i), r)
		}
	case reflect.Struct:
		for i := range v.NumField() {
			if v.Type().Field(i).IsExported() {
				fillRandomly(v.Field(i), r)
			}
		}
	}
}

// released pairs each message with the type into which the first release decodes it.
var released = []struct{ message, first any }{
	{KeyReply{}, releasedtest.KeyReply{}}, {PublicKeyReply{}, releasedtest.PublicKeyReply{}}, {Verdict{}, releasedtest.Verdict{}},
	{Cluster{}, releasedtest.Cluster{}}, {AdminReply{}, releasedtest.AdminReply{}}, {KeySet{}, releasedtest.KeySet{}},
	{Problem{}, releasedtest.Problem{}}, {KeyRequest{}, releasedtest.KeyRequest{}}, {PublicKeyRequest{}, releasedtest.KeyRequest{}},
	{AttestRequest{}, releasedtest.AttestRequest{}}, {AdminRequest{}, releasedtest.AdminRequest{}},
	{laterKeyReply{}, releasedtest.KeyReply{}}, {laterCluster{}, releasedtest.Cluster{}}, {laterProblem{}, releasedtest.Problem{}},
}

// FuzzMarshalFor checks that the first release decodes any message that is encoded for revision 1, with the same values. That
// release rejects a whole message if it contains a later field.
func FuzzMarshalFor(f *testing.F) {
	for seed := range uint64(64) {
		f.Add(seed)
	}
	f.Fuzz(func(t *testing.T, seed uint64) {
		r := rand.New(rand.NewPCG(seed, 0))
		for _, m := range released {
			v, first, whole := reflect.New(reflect.TypeOf(m.message)), reflect.New(reflect.TypeOf(m.first)), reflect.New(reflect.TypeOf(m.first))
			fillRandomly(v.Elem(), r)
			raw, err := MarshalFor(v.Interface(), 1)
			if err != nil {
				t.Fatalf("%T: got %v, want success", m.message, err)
			}
			if err := releasedtest.Decode(raw, first.Interface()); err != nil {
				t.Fatalf("the first release cannot decode %T: %v: %s", m.message, err, raw)
			}
			full, err := json.Marshal(v.Interface())
			if err != nil {
				t.Fatal(err)
			}
			if err := json.Unmarshal(full, whole.Interface()); err != nil || !reflect.DeepEqual(first.Interface(), whole.Interface()) {
				t.Fatalf("%T: %v: the first release gets %s, want the values of %s", m.message, err, raw, full)
			}
			if again, err := MarshalFor(v.Interface(), 1<<32); err != nil || string(again) != string(full) {
				t.Fatalf("%T: %v: the latest revision gets %s, want %s", m.message, err, again, full)
			}
		}
	})
}

// Each reader gets only the fields of its revision. The current client also tolerates later fields.
func TestRepliesOmitFieldsOfLaterRevisions(t *testing.T) {
	t.Parallel()
	witness := []laterWitness{{Name: "w", Seen: 9}}
	c := laterCluster{
		Cluster: Cluster{Epoch: 7}, Policy: &laterPolicy{Version: 1, More: witness},
		Members: []laterMember{{Member: Member{Slot: "a"}}, {Member: Member{Slot: "b"}, Zone: "z", Disks: []laterDisk{{5}}, Clock: &laterPolicy{Version: 2, More: witness}}},
	}
	for reader, want := range map[uint64]struct{ has, lacks []string }{
		1000: {[]string{`"epoch":7`, `"slot":"b"`}, []string{"zone", "disks", "clock", "policy\":{"}},
		1001: {[]string{`"zone":"z"`, `"clock":{"version":2}`, `"policy":{"version":1}`}, []string{"disks", "more", "seen"}},
		1002: {[]string{`"disks":[{"free":5}]`, `"clock":{"version":2,"more":[{"name":"w"}]}`}, []string{"seen"}},
		1003: {[]string{`"more":[{"name":"w","seen":9}]`}, nil},
	} {
		raw, err := MarshalFor(c, reader)
		if err != nil {
			t.Fatal(err)
		}
		for _, text := range want.has {
			if !strings.Contains(string(raw), text) {
				t.Errorf("revision %d does not get %s: %s", reader, text, raw)
			}
		}
		for _, text := range want.lacks {
			if strings.Contains(string(raw), text) {
				t.Errorf("revision %d gets %s: %s", reader, text, raw)
			}
		}
		var today Cluster
		err = DecodeJSON(raw, MaxReplyBody, &today)
		if (reader > 1000) != errors.Is(err, ErrMalformed) {
			t.Errorf("revision %d: a strict reader of today: got %v, want ErrMalformed only above revision 1000", reader, err)
		}
		if err := DecodeOpen(raw, MaxReplyBody, &today); err != nil || today.Epoch != 7 || today.Members[1].Slot != "b" {
			t.Errorf("revision %d: today's client reads %+v, %v; want epoch 7 and member b", reader, today, err)
		}
	}
}

// MarshalFor fails instead of dropping a signed field, or replacing a code that a token also states.
func TestMarshalForRefuses(t *testing.T) {
	t.Parallel()
	type signed struct {
		PublicKeyReply
		Usage string `json:"usage,omitempty" since:"1001,signed"`
	}
	for name, m := range map[string]any{"signed": signed{Usage: "x"}, "a later code beside a token": Verdict{Code: CodeNodeOutdated, Token: "t"}} {
		raw, err := MarshalFor(m, 1)
		if !errors.Is(err, &Problem{Code: CodeClientOutdated}) || raw != nil {
			t.Errorf("%s: got %s, %v; want CodeClientOutdated and no result", name, raw, err)
		}
		if _, err := MarshalFor(m, 1001); err != nil {
			t.Errorf("%s: got %v, want success", name, err)
		}
	}
}

// A verdict embeds the claims unchanged. The first release accepts any field in them, provided that its name is plain.
func TestClaimsHavePlainNames(t *testing.T) {
	t.Parallel()
	for seed := range uint64(20) {
		claims := attest.Claims{SGX: new(attest.SGXClaims), TDX: new(attest.TDXClaims)}
		r := rand.New(rand.NewPCG(seed, 0))
		for _, v := range []any{&claims, claims.SGX, claims.TDX} {
			fillRandomly(reflect.ValueOf(v).Elem(), r)
		}
		raw, err := json.Marshal(claims)
		if err != nil {
			t.Fatal(err)
		}
		raw, err = MarshalFor(Verdict{OK: true, Claims: raw}, 1)
		if err != nil {
			t.Fatal(err)
		}
		if err := releasedtest.Decode(raw, new(releasedtest.Verdict)); err != nil {
			t.Fatalf("the first release cannot decode the verdict: %v: %s", err, raw)
		}
	}
}

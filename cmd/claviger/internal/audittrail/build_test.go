package audittrail

import (
	"strings"
	"testing"

	"github.com/claviger/claviger/kds/api"
	"github.com/claviger/claviger/kds/govern"
)

// sessionAfter returns a session whose policy has had these lists of entries.
func sessionAfter(t *testing.T, documents ...[]govern.Alternative) *session {
	s := newTestReader(t, nil, nil, "").session
	for _, entries := range documents {
		s.history = append(s.history, govern.Event{Number: uint64(len(s.history)), Statement: &govern.Statement{Document: &govern.Document{Allow: entries}}})
		s.policy.Steps = append(s.policy.Steps, api.PolicyStep{})
	}
	return s
}

// describeBuild returns what the table says about a build, under a policy that has had these lists of entries.
func describeBuild(t *testing.T, b api.Build, documents ...[]govern.Alternative) string {
	t.Helper()
	s := sessionAfter(t, documents...)
	var text strings.Builder
	if err := (&table{newBuilds: []line{{Build: b}}}).printNewBuilds(&text, s); err != nil {
		t.Fatal(err)
	}
	return text.String()
}

func TestSignersEntryDependsOnTheSecurityVersion(t *testing.T) {
	entry := govern.Alternative{SGX: &govern.SGX{Signer: "bb", Product: new(uint16(1)), MinSVN: 2}}
	text := describeBuild(t, api.Build{TEE: "sgx", Measurement: "aa"}, []govern.Alternative{entry})
	if want := "if it satisfies that entry's min_svn, product, signer"; !strings.Contains(text, want) {
		t.Errorf("the description lacks %q:%s", want, text)
	}
}

func TestImageOnOtherFirmwareIsNotForgotten(t *testing.T) {
	build := api.Build{TEE: "tdx", Measurement: "f1", RTMR: []string{"00", "aa", "bb", "00"}}
	entries := []govern.Alternative{
		{TDX: &govern.TDX{MRTD: "f1", RTMR1: "aa", RTMR2: "bb"}},
		{TDX: &govern.TDX{MRTD: "f2", RTMR1: "aa", RTMR2: "bb"}}, // other firmware
		{TDX: &govern.TDX{MRTD: "f1", RTMR1: "dd", RTMR2: "bb"}}, // another kernel or disk size, which needs its own command
		{TDX: &govern.TDX{MRTD: "f1", RTMR1: "aa", RTMR2: "cc"}}, // another image
	}
	for revoked, want := range []map[string]int{
		{"REVOKED": 0, "WARNING": 1, "entry 3 may allow the same image": 1, "entry 2 may": 0, "policy revoke": 2},
		{"REVOKED": 1, "WARNING": 1, "may allow the same image": 2, "policy revoke": 2},
		{"REVOKED": 1, "WARNING": 1, "entry 1 may allow the same image": 1, "policy revoke": 1},
		{"REVOKED": 1, "WARNING": 0, "policy revoke": 0},
	} {
		text := describeBuild(t, build, entries, entries[revoked:])
		for phrase, count := range want {
			if got := strings.Count(text, phrase); got != count {
				t.Errorf("after %d revocations, %q appears %d times, want %d:%s", revoked, phrase, got, count, text)
			}
		}
	}
}

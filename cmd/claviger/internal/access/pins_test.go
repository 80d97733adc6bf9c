package access

import (
	"encoding/json"
	"fmt"
	"testing"

	"github.com/claviger/claviger/kds/govern"
)

func TestNewEntryKeepsThePinsOfItsPeers(t *testing.T) {
	t.Parallel()
	const nextImage = `{"tdx": {"mrtd": "f1", "rtmr2": "02"}}`
	for name, c := range map[string]struct {
		inForce, entry, want string
		undecided, weakens   string // of the entry as it was written
	}{
		"RTMR0 and the owner": {
			inForce: `{"tdx": {"mrtd": "f1", "rtmr0": "aa", "rtmr2": "01", "mrowner": "bb"}}`, entry: nextImage,
			want: `{"tdx": {"mrtd": "f1", "rtmr0": "aa", "rtmr2": "02", "mrowner": "bb"}}`, weakens: "mrowner rtmr0",
		},
		"an own value stays": {
			inForce: `{"tdx": {"mrtd": "f1", "rtmr0": "aa", "rtmr2": "01"}}`, entry: `{"tdx": {"mrtd": "f1", "rtmr0": "cc", "rtmr2": "02"}}`,
		},
		"the peers disagree": {
			inForce: `{"tdx": {"mrtd": "f1", "rtmr0": "aa", "rtmr2": "01"}}, {"tdx": {"mrtd": "f1", "rtmr0": "bb", "rtmr2": "01"}}`,
			entry:   nextImage, undecided: "rtmr0", weakens: "rtmr0",
		},
		"one peer has no pin": {
			inForce: `{"tdx": {"mrtd": "f1", "rtmr0": "aa", "rtmr2": "01"}}, {"tdx": {"mrtd": "f1", "rtmr2": "03"}}`, entry: nextImage,
		},
		"an IAM role": {
			inForce: `{"nitro": {"pcr0": "01", "pcr1": "a", "pcr2": "b", "pcr3": "cc"}}`, entry: `{"nitro": {"pcr0": "02", "pcr1": "a", "pcr2": "d"}}`,
			want: `{"nitro": {"pcr0": "02", "pcr1": "a", "pcr2": "d", "pcr3": "cc"}}`, weakens: "pcr3",
		},
		"a PCR on Azure": {
			inForce: `{"tdx": {"mrtd": "f1"}, "pcrs": {"4": "01", "7": "aa"}}`, entry: `{"tdx": {"mrtd": "f1"}, "pcrs": {"4": "02"}, "stateless_tpm": true}`,
			want: `{"tdx": {"mrtd": "f1"}, "pcrs": {"4": "02", "7": "aa"}, "stateless_tpm": true}`, weakens: "pcr7",
		},
		"another pod's measurement is only missed": {
			inForce: `{"tdx": {"mrtd": "f1", "rtmr2": "01", "mrconfigid": "aa"}}`, entry: nextImage, weakens: "mrconfigid",
		},
		"live migration is not handed on": {inForce: `{"tdx": {"mrtd": "f1", "rtmr2": "01", "mrservicetd": "aa"}}`, entry: nextImage},
		"an enclave beside a signer":      {inForce: `{"sgx": {"signer": "aa", "product": 1}}`, entry: `{"sgx": {"enclave": "bb"}}`},
		"another platform":                {inForce: `{"sgx": {"enclave": "bb"}}`, entry: nextImage},
	} {
		inForce := Of(&govern.Document{Allow: parseEntries(t, c.inForce)})
		entry := parseEntries(t, c.entry)[0]
		want := entry
		if c.want != "" {
			want = parseEntries(t, c.want)[0]
		}
		got := inForce.Peers(entry).InheritPins(entry)
		if jsonText(got.Entry) != jsonText(want) || fmt.Sprint(got.Undecided) != "["+c.undecided+"]" {
			t.Errorf("%s: got %s, undecided %v; want %s, undecided [%s]", name, jsonText(got.Entry), got.Undecided, jsonText(want), c.undecided)
		}
		if weakens := OfEntry(entry)[0].Weakens(inForce); fmt.Sprint(weakens) != "["+c.weakens+"]" {
			t.Errorf("%s: the entry weakens %v, want [%s]", name, weakens, c.weakens)
		}
	}
}

func parseEntries(t *testing.T, text string) (entries []govern.Alternative) {
	t.Helper()
	if err := json.Unmarshal([]byte("["+text+"]"), &entries); err != nil {
		t.Fatal(err)
	}
	return entries
}

package wire

import (
	"crypto/ed25519"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"strings"
	"testing"
	"time"
)

// TestDeploymentWithoutSettings freezes what every release signs and stores.
func TestDeploymentWithoutSettings(t *testing.T) {
	t.Parallel()
	owner := ed25519.NewKeyFromSeed([]byte(strings.Repeat("o", 32)))
	d, err := SignDeployment(owner, "p", testRuntime, []byte("v1"), 7)
	if err != nil {
		t.Fatal(err)
	}
	raw, err := Codec.Marshal(d)
	if err != nil {
		t.Fatal(err)
	}
	sum := sha256.Sum256(raw)
	if got := hex.EncodeToString(sum[:]); got != "9c99fc8b9eb3a8aadc261021278d154133e65797f054cce10da5034955488830" {
		t.Errorf("the encoding of a deployment has changed: %s", got)
	}
	if d, err := SignDeploymentWith(owner, "p", testRuntime, []byte("v1"), 7, Settings{Continues: []CodeHash{}}); err != nil || d.Settings != nil {
		t.Errorf("empty settings encode as %s, %v, want nil", d.Settings, err)
	}
}

var fullSettings = Settings{
	Data: DataCode, Continues: []CodeHash{HashCode([]byte("b")), {}, HashCode([]byte("a")), HashCode([]byte("a"))},
	Discards: []CodeHash{HashCode([]byte("c"))}, Fetch: []string{"https://b.example", "HTTPS://a.example:443/", "https://b.example"},
}

// Settings have one canonical encoding, and ParseSettings refuses all others.
func TestSettingsEncoding(t *testing.T) {
	t.Parallel()
	raw, err := fullSettings.Encode()
	if err != nil {
		t.Fatal(err)
	}
	a, b := HashCode([]byte("a")).String(), HashCode([]byte("b")).String()
	want := `{"data":"code","continues":["` + min(a, b) + `","` + max(a, b) + `","project"],"discards":["` + HashCode([]byte("c")).String() +
		`"],"fetch":["https://a.example","https://b.example"]}`
	if string(raw) != want {
		t.Errorf("Encode = %s, want %s", raw, want)
	}
	s, err := ParseSettings(raw)
	if err != nil {
		t.Fatalf("parse the encoded settings: %v", err)
	}
	if len(s.Continues) != 3 || s.Continues[2] != (CodeHash{}) {
		t.Fatalf("Continues = %v, want two hashes and then the zero hash", s.Continues)
	}
	if s.Data != DataCode {
		t.Fatalf("Data = %q, want %q", s.Data, DataCode)
	}
	if len(s.Discards) != 1 {
		t.Fatalf("Discards = %v, want one hash", s.Discards)
	}
	for _, text := range []string{
		`{}`, ` {"data":"code"}`, `{"data":"code"} `, `{"data":"code","data":"code"}`, `{"Data":"code"}`, `{"data":""}`, `{"data":"mine"}`,
		`{"data":"code","extra":1}`, `{"data":null}`, `null`, `[]`, `{"discards":["` + max(a, b) + `","` + min(a, b) + `"]}`, `{"discards":["project","project"]}`,
		`{"discards":[]}`, `{"discards":["00"]}`, `{"discards":["Project"]}`, `{"discards":["` + strings.Repeat("0", 64) + `"]}`, `{"discards":["` + strings.ToUpper(a) + `"]}`,
		`{"fetch":["https://b.example","https://a.example"]}`, `{"fetch":["https://a.example/"]}`, `{"fetch":["a.example"]}`, `{"continues":["project"]}`, `{"data":"project","continues":["` + a + `"]}`, `{"data":"code"}{"data":"code"}`,
		`{"discards":["` + strings.Repeat("a", MaxSettings) + `"]}`,
	} {
		if s, err := ParseSettings([]byte(text)); err == nil {
			t.Errorf("ParseSettings accepted %.80s as %+v, want an error", text, s)
		}
	}
}

// Encoded settings may have exactly MaxSettings bytes, but not one more.
func TestSettingsHaveALimit(t *testing.T) {
	t.Parallel()
	encodeWithSize := func(size int) ([]byte, error) {
		s := Settings{}
		for left := size - len(`{"schedules":[]}`) + len(","); left > 0; {
			n := min(left, 2000)
			left -= n
			s.Schedules = append(s.Schedules, Schedule{Every: time.Minute, Function: "f", Args: json.RawMessage(`["` +
				strings.Repeat("x", n-len(`{"every_s":60,"call":"f","with":[""]},`)) + `"]`)})
		}
		return s.Encode()
	}
	raw, err := encodeWithSize(MaxSettings)
	if err != nil || len(raw) != MaxSettings {
		t.Fatalf("encode the largest settings: %d bytes, %v, want MaxSettings bytes", len(raw), err)
	}
	if _, err := ParseSettings(raw); err != nil {
		t.Errorf("parse the largest settings, of %d bytes: %v", len(raw), err)
	}
	if _, err := encodeWithSize(MaxSettings + 1); !errors.Is(err, ErrTooLarge) {
		t.Errorf("one byte more: %v, want ErrTooLarge", err)
	}
}

func FuzzParseSettings(f *testing.F) {
	raw, _ := fullSettings.Encode()
	f.Add(raw)
	f.Add([]byte(`{"discards":["project"]}`))
	f.Fuzz(func(t *testing.T, raw []byte) {
		s, err := ParseSettings(raw)
		if err != nil {
			return
		}
		if again, err := s.Encode(); err != nil || string(again) != string(raw) {
			t.Errorf("%s encodes again as %s, %v, want the same bytes", raw, again, err)
		}
	})
}

package pinned_test

import (
	"encoding/binary"
	"errors"
	"reflect"
	"strings"
	"testing"
	"testing/fstest"

	"github.com/claviger/claviger/enclave/app/apptest"
	"github.com/claviger/claviger/internal/platform/clusterfile"
	"github.com/claviger/claviger/internal/sealing"
	"github.com/claviger/claviger/internal/sealing/pinned"
)

func newPin(t *testing.T) (pin *clusterfile.File, text string) {
	file, err := clusterfile.Parse(apptest.New(t).ClusterFile())
	if err != nil {
		t.Fatal(err)
	}
	pin = file
	pin.Policy = "POLICY:" + strings.Repeat("5e", 32)
	pin.MinEpoch = 3
	raw, err := pin.Marshal()
	if err != nil {
		t.Fatal(err)
	}
	return pin, string(raw)
}

func TestPinIsTheSameHoweverItWasSaved(t *testing.T) {
	t.Parallel()
	want, text := newPin(t)
	var utf16 []byte
	for _, r := range "\ufeff" + text {
		utf16 = binary.LittleEndian.AppendUint16(utf16, uint16(r))
	}
	for name, saved := range map[string]string{
		"as printed":           text,
		"byte order mark":      "\ufeff" + text,
		"CRLF":                 strings.ReplaceAll(text, "\n", "\r\n"),
		"PowerShell's UTF-16":  string(utf16),
		"bare id":              strings.Replace(text, "POLICY:", "", 1),
		"later optional field": strings.Replace(text, "{", `{"later": 1,`, 1),
	} {
		if got, err := pinned.ParsePin([]byte(saved)); err != nil || !reflect.DeepEqual(got, want) {
			t.Errorf("%s: got %+v, %v; want %+v", name, got, err, want)
		}
	}
	if _, err := clusterfile.Parse([]byte(text)); err != nil {
		t.Errorf("reading the pin as a cluster file: %v", err)
	}
}

func TestBadPinsAreExplained(t *testing.T) {
	t.Parallel()
	pin, text := newPin(t)
	for _, c := range []struct{ pin, want string }{
		{"", "it is empty"},
		{text[:len(text)/2], "--pin >claviger.json"},
		{text + strings.Repeat(" ", clusterfile.MaxFile), "more than"},
		{strings.Replace(text, `"policy"`, `"other"`, 1), "no policy"},
		{strings.Replace(text, pin.Policy, "acme/orders", 1), "must be an id"},
		{strings.Replace(text, "POLICY:", "C:", 1), "must be an id"},
		{strings.Replace(text, `"min_epoch"`, `"other"`, 1), "no min_epoch"},
		{strings.Replace(text, "{", `{"version": 2,`, 1), "update this program"},
	} {
		if _, err := pinned.ParsePin([]byte(c.pin)); !errors.Is(err, sealing.ErrConfig) || !strings.Contains(err.Error(), c.want) {
			t.Errorf("got %v, want ErrConfig with %q", err, c.want)
		}
	}
}

func TestPinIsTheOnlyEmbeddedFile(t *testing.T) {
	t.Parallel()
	embedded := fstest.MapFS{"pins/production.json": {Data: []byte("pin")}}
	if got, err := pinned.ReadPin(embedded); err != nil || string(got) != "pin" {
		t.Errorf("one file: got %q, %v; want its content", got, err)
	}
	embedded[pinned.PinFile] = &fstest.MapFile{}
	if _, err := pinned.ReadPin(embedded); !errors.Is(err, sealing.ErrConfig) {
		t.Errorf("two files: got %v, want ErrConfig", err)
	}
}

func TestCloneWithoutAPinNamesTheCommand(t *testing.T) {
	t.Parallel()
	clone := fstest.MapFS{pinned.PinFile + pinned.PlaceholderSuffix: {Data: []byte("text")}}
	for want, embedded := range map[string]fstest.MapFS{
		"claviger init seal .":   clone,
		"--pin >production.json": {"production.json": {}},
	} {
		if _, err := pinned.ReadPin(embedded); !errors.Is(err, sealing.ErrConfig) || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want ErrConfig with %q", err, want)
		}
	}
	clone[pinned.PinFile] = &fstest.MapFile{Data: []byte("pin")}
	if got, err := pinned.ReadPin(clone); err != nil || string(got) != "pin" {
		t.Errorf("a pin beside the placeholder: got %q, %v; want its content", got, err)
	}
}

package measure

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"testing"

	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// The expected values are by https://github.com/kvinwang/dstack-mr at commit 4a167f8b5e4d73c7ff400e309cce914aebd172cb, from the same images. The
// first is also by https://github.com/google/gce-tcb-verifier at commit 74582c07899756043cf4ae98789bf5f670f1374a.
func TestMRTD(t *testing.T) {
	t.Parallel()
	image := firmwaretest.Image(true)
	later := slices.Clone(image)
	const lastSection = 3 // memory
	binary.LittleEndian.PutUint32(later[bytes.Index(later, []byte("TDVF"))+16+lastSection*32+28:], tdxAddedLater)
	for _, c := range []struct {
		name     string
		firmware []byte
		sections bool
		want     string
	}{
		{"page after page", image, false, "353cabd428397c698c91eb94cf90282bb8dcfeb69fb9744c6f73e5b752f76b397a0d5c4af39f3d4219f371c9ef49d8f8"},
		{"section after section", image, true, "1d4cc9710116721ae6d42d9845ec19ca344b633409f8468066ea7d9284f06b405289c6222f105913138520f29b313e3f"},
		{"memory that is added later", later, false, "f77d109e7cbd9584a0c5a1219238e130e8229e0bbb21e35d4ba8fd57131d72aa864dc83fc3551f02c2f851f36217360b"},
	} {
		if got, err := MRTD(c.firmware, c.sections); err != nil || hex.EncodeToString(got) != c.want {
			t.Errorf("%s: MRTD = %x, %v; want %s", c.name, got, err, c.want)
		}
	}
}

func TestBadMRTD(t *testing.T) {
	t.Parallel()
	good := firmwaretest.Image(true)
	first := bytes.Index(good, []byte("TDVF")) + 16
	edit := func(at int, value uint32) []byte {
		b := slices.Clone(good)
		binary.LittleEndian.PutUint32(b[first+at:], value)
		return b
	}
	for name, c := range map[string]struct {
		raw  []byte
		want error
	}{
		"no metadata":       {make([]byte, 4096), ErrUnsupported},
		"contents outside":  {edit(0, 0xFFFFFFF0), ErrFirmware},
		"more than memory":  {edit(4, 0x3001), ErrFirmware},
		"half a page":       {edit(16, 0x3001), ErrFirmware},
		"much memory":       {edit(20, 1), ErrFirmware},
		"unknown attribute": {edit(28, 8), ErrFirmware},
		"nothing measured":  {edit(28, 0), ErrUnsupported},
	} {
		if got, err := MRTD(c.raw, false); !errors.Is(err, c.want) || got != nil {
			t.Errorf("%s: MRTD = %x, %v; want %v", name, got, err, c.want)
		}
	}
}

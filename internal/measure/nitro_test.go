package measure

import (
	"bytes"
	"encoding/hex"
	"errors"
	"maps"
	"slices"
	"testing"
)

// The NitroTPM prediction matches the SHA-384 bank of the recorded log, whose machine ran no UEFI driver.
func TestNitroBootAsRecorded(t *testing.T) {
	t.Parallel()
	recorded, err := ParseNitroLog(readLog(t, "boot/events.bin"))
	if err != nil {
		t.Fatal(err)
	}
	l, err := (&Boot{Kind: NitroPCR, Kernel: buildUKI(t)}).Log()
	if err != nil {
		t.Fatal(err)
	}
	values := l.Replay()
	if got := slices.Sorted(maps.Keys(values)); !slices.Equal(got, []int{2, 4, 9, 11}) {
		t.Errorf("predicted PCRs %v, want 2, 4, 9 and 11", got)
	}
	for _, n := range []int{2, 9} {
		if want := recorded.Replay()[n]; len(want) != 48 || !bytes.Equal(values[n], want) {
			t.Errorf("PCR %d: %x, want %x", n, values[n], want)
		}
	}
	if got := hex.EncodeToString(values[2][:4]); got != "518923b0" {
		t.Errorf("PCR 2 begins with %s, unlike that of a genuine document", got)
	}
	if got, want := eventDigests(l, 11), eventDigests(recorded, 11); len(got) != 12 || !slices.Equal(got[2:], want[2:]) { // the second is the kernel
		t.Errorf("PCR 11: %q, want %q", got, want)
	}
	// The third recorded event is app.efi, which is the kernel of this image.
	if got, want := eventDigests(l, 4), eventDigests(recorded, 4); len(got) != 4 || !slices.Equal(got[:2], want[:2]) || got[3] != want[2] {
		t.Errorf("PCR 4: %q, want %q", got, want)
	}
}

// The events are those that AWS's nitro-tpm-pcr-compute lists in its source.
func TestNitroEventsOfPCR4(t *testing.T) {
	t.Parallel()
	all := []string{"Calling EFI Application from Boot Option", "end of the firmware's part", "the image", "the kernel in the image"}
	for name, c := range map[string]struct {
		boot Boot
		want []string
	}{
		"stub 257":    {Boot{Kernel: buildUKI(t)}, all},
		"Secure Boot": {Boot{Kernel: buildUKI(t), SecureBoot: true}, all[:3]},
		"stub 258":    {Boot{Kernel: bytes.Replace(buildUKI(t), []byte("systemd-stub 257"), []byte("systemd-stub 258"), 1)}, all[:3]},
	} {
		c.boot.Kind = NitroPCR
		l, err := c.boot.Log()
		if err != nil {
			t.Fatal(err)
		}
		var got []string
		for _, e := range l.eventsOf(4) {
			got = append(got, e.Subject())
		}
		if !slices.Equal(got, c.want) || len(l.eventsOf(12)) != 0 {
			t.Errorf("%s: PCR 4 has %q and PCR 12 has %d events, want %q and none", name, got, len(l.eventsOf(12)), c.want)
		}
	}
}

func TestNitroRefusals(t *testing.T) {
	t.Parallel()
	if _, err := (&Boot{Kind: NitroPCR, Kernel: readLog(t, "boot/app.efi")}).Log(); !errors.Is(err, ErrBoot) {
		t.Errorf("a kernel alone: %v", err)
	}
	if _, err := ParseNitroLog(readLog(t, "arch-workstation.bin")); !errors.Is(err, ErrAlgorithm) {
		t.Errorf("a log without SHA-384: %v", err)
	}
}

package measure

import (
	"bytes"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"slices"
	"strings"
	"testing"

	"github.com/claviger/claviger/internal/testing/firmwaretest"
)

// part is a section of a program.
type part = firmwaretest.Section

const bootCmdline = "console=ttyS0 panic=-1 quiet"

// buildUKI builds a unified kernel image. Except for its code and kernel, it has the sections of the image that produced
// testdata/boot/events.bin.
func buildUKI(t testing.TB, more ...part) []byte {
	t.Helper()
	file := func(name string) []byte { return readLog(t, "boot/"+name) }
	return firmwaretest.Program(append([]part{
		{Name: ".sdmagic", Data: []byte("#### LoaderInfo: systemd-stub 257.13-1~deb13u1 ####")}, {Name: ".sbat", Data: file("sbat")}, {Name: ".osrel", Data: file("osrel")},
		{Name: ".cmdline", Data: []byte(bootCmdline)}, {Name: ".uname", Data: []byte("6.12")}, {Name: ".linux", Data: file("app.efi")}, {Name: ".initrd", Data: file("initrd.gz")},
	}, more...)...)
}

// eventDigests returns the digests of a measurement register's events, in hexadecimal.
func eventDigests(l *Log, register int) (list []string) {
	for _, e := range l.eventsOf(register) {
		list = append(list, hex.EncodeToString(e.Digest))
	}
	return list
}

// The predicted events match the recorded log of a VM that started app.efi from one disk, and then a unified kernel image
// from another.
func TestBootAsRecorded(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "boot/events.bin"))
	i := slices.IndexFunc(recorded.Events, func(e Event) bool { return e.Type == evGPT })
	table := recorded.Events[i].Data
	disk := make([]byte, 40*512) // rebuild the disk that the GPT event describes
	copy(disk[512:], table[:92])
	copy(disk[512*2+128*3:], table[100:]) // the position of the entry in the table is arbitrary
	b := &Boot{Kind: PCR, Kernel: buildUKI(t), Disk: disk}
	l, err := b.Log()
	if err != nil {
		t.Fatal(err)
	}
	if got, want := eventDigests(l, 9), eventDigests(recorded, 9); !slices.Equal(got, want) || len(want) != 2 {
		t.Errorf("PCR 9: %q, want %q", got, want)
	}
	got, want := eventDigests(l, 11), eventDigests(recorded, 11)
	if len(got) != 12 || len(want) != 12 || !slices.Equal(got[:1], want[:1]) || !slices.Equal(got[2:], want[2:]) { // the second is the kernel
		t.Errorf("PCR 11: %q, want %q", got, want)
	}
	if got, want := eventDigests(l, 5), eventDigests(recorded, 5); !slices.Equal(got, want) || len(want) != 4 {
		t.Errorf("PCR 5: %q, want %q", got, want)
	}
	app, err := parseProgram(readLog(t, "boot/app.efi"))
	if err != nil {
		t.Fatal(err)
	}
	digest, err := app.authenticodeDigest(PCR)
	if want := eventDigests(recorded, 4); err != nil || hex.EncodeToString(digest) != want[2] || !slices.Equal(eventDigests(l, 4)[:2], want[:2]) || eventDigests(l, 4)[3] != want[2] {
		t.Errorf("PCR 4: %x, %q, want %q, %v", digest, eventDigests(l, 4), want, err)
	}
}

// The expected values are those of systemd-measure 252.
func TestBootPhasesMatchSystemdMeasure(t *testing.T) {
	t.Parallel()
	old := bytes.Replace(buildUKI(t), []byte("systemd-stub 257"), []byte("systemd-stub 252"), 1)
	for phase, want := range map[string]string{
		"enter-initrd": "0adc9abe0b52502099026a999a37e2114bc7da97fe9edb075f9ed67486910235",
		"ready":        "61df4778b101d458e469ef9dc369e7524d752d663fc2b8e071eb24910434c6cb",
	} {
		l, err := (&Boot{Kind: PCR, Kernel: old}).Log()
		if err != nil {
			t.Fatal(err)
		}
		l.Start(phase)
		if got := hex.EncodeToString(l.Replay()[11]); got != want {
			t.Errorf("phase %s: PCR 11 = %s, want %s", phase, got, want)
		}
	}
}

// In a TDX guest the same events go to RTMRs, in the same order as in a recorded TDX log.
func TestBootOfTDXGuest(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "cos-113-tdx.bin"))
	find := func(subject string) string {
		i := slices.IndexFunc(recorded.Events, func(e Event) bool { return e.Subject() == subject })
		if i < 0 {
			t.Fatalf("the recorded log has no event about %q", subject)
		}
		return hex.EncodeToString(recorded.Events[i].Digest)
	}
	l, err := (&Boot{Kind: RTMR, Kernel: buildUKI(t)}).Log()
	if err != nil {
		t.Fatal(err)
	}
	one, two := eventDigests(l, 1), eventDigests(l, 2)
	want := []string{find("Calling EFI Application from Boot Option"), find("end of the firmware's part"), one[3], find("Exit Boot Services Invocation"), find("Exit Boot Services Returned with Success")}
	if !slices.Equal(one[1:], want) || len(two) != 14 || len(l.Events) != len(one)+len(two) {
		t.Errorf("RTMR1 %q, want %q; RTMR2 %q", one, want, two)
	}
}

// The prediction matches the log of a TDX guest with old firmware, whose kernel QEMU loaded directly.
func TestBootOfOldFirmware(t *testing.T) {
	t.Parallel()
	recorded := mustParse(t, readLog(t, "qemu-tdx.bin"))
	l, err := (&Boot{Kind: RTMR, Kernel: readLog(t, "boot/app.efi"), Cmdline: "quiet", OldFirmware: true}).Log()
	if err != nil {
		t.Fatal(err)
	}
	if got, want := eventDigests(l, 1), eventDigests(recorded, 1); len(want) != 4 || !slices.Equal(got[1:], want[1:]) || len(l.eventsOf(2)) != len(recorded.eventsOf(2)) {
		t.Errorf("%q, want %q", got, want)
	}
}

// A command line from the host changes the measurements, unless Secure Boot makes the stub ignore it.
func TestCommandLineFromTheHost(t *testing.T) {
	t.Parallel()
	boot := func(b Boot) map[int][]byte {
		b.Kind, b.Kernel = PCR, buildUKI(t)
		l, err := b.Log()
		if err != nil {
			t.Fatal(err)
		}
		return l.Replay()
	}
	own, other := boot(Boot{}), boot(Boot{Cmdline: "init=/bin/sh"})
	if own[12] != nil || other[12] == nil {
		t.Errorf("PCR 12 = %x, and %x with the host's command line; want only the latter set", own[12], other[12])
	}
	if bytes.Equal(own[9], other[9]) {
		t.Error("the host's command line did not change PCR 9")
	}
	if !bytes.Equal(own[11], other[11]) {
		t.Error("the host's command line changed PCR 11")
	}
	if !bytes.Equal(own[4], other[4]) {
		t.Error("the host's command line changed PCR 4")
	}
	own, other = boot(Boot{SecureBoot: true}), boot(Boot{SecureBoot: true, Cmdline: "init=/bin/sh"})
	if other[12] != nil || !bytes.Equal(own[9], other[9]) {
		t.Errorf("Secure Boot: %x, %x", own, other)
	}
}

// From version 258 on, the stub loads its kernel itself, so the firmware does not measure it once more.
func TestStubWithItsOwnLoader(t *testing.T) {
	t.Parallel()
	boot := func(version string) (*Log, error) {
		kernel := bytes.Replace(buildUKI(t, part{Name: ".efifw", Data: []byte("firmware")}), []byte("systemd-stub 257"), []byte("systemd-stub "+version), 1)
		return (&Boot{Kind: PCR, Kernel: kernel}).Log()
	}
	before, err := boot("257")
	if err != nil || before.Unchecked != nil {
		t.Fatalf("stub 257: Log = %+v, %v; want nothing unchecked", before, err)
	}
	after, err := boot("260")
	if err != nil || len(after.Unchecked) != 1 {
		t.Fatalf("stub 260: Log = %+v, %v; want one unchecked item", after, err)
	}
	if got, want := eventDigests(after, 4), eventDigests(before, 4); len(want) != 4 || !slices.Equal(got[1:], want[1:3]) {
		t.Errorf("PCR 4: %q, want %q without the last", got, want)
	}
	section := hex.EncodeToString(PCR.sum([]byte("firmware")))
	if got := eventDigests(after, 11); len(got) != len(eventDigests(before, 11))+2 || got[len(got)-1] != section {
		t.Errorf("PCR 11: %q", got)
	}
	// Later stubs measure a per-machine secret, so their boot cannot be predicted.
	if l, err := boot("261"); !errors.Is(err, ErrImage) || !strings.Contains(err.Error(), "secret") || l != nil {
		t.Errorf("stub 261: got %v, want ErrImage about the secret and no log", err)
	}
}

func TestBadBoots(t *testing.T) {
	t.Parallel()
	good := buildUKI(t)
	app := readLog(t, "boot/app.efi")
	large := slices.Clone(good)
	binary.LittleEndian.PutUint32(large[bytes.Index(large, []byte(".osrel\x00\x00"))+8:], 1<<30)
	for name, c := range map[string]struct {
		boot Boot
		want error
	}{
		"nothing":                     {Boot{}, ErrImage},
		"text":                        {Boot{Kernel: []byte(strings.Repeat("no program", 100))}, ErrImage},
		"half":                        {Boot{Kernel: good[:len(good)/2]}, ErrImage},
		"headers alone":               {Boot{Kernel: good[:0x600]}, ErrImage},
		"section larger than data":    {Boot{Kernel: large}, ErrImage},
		"two command lines":           {Boot{Kernel: buildUKI(t, part{Name: ".cmdline", Data: []byte("other")})}, ErrImage},
		"newer stub":                  {Boot{Kernel: bytes.Replace(good, []byte("stub 257"), []byte("stub 999"), 1)}, ErrImage},
		"other stub":                  {Boot{Kernel: bytes.Replace(good, []byte("systemd-stub"), []byte("another-stub"), 1)}, ErrImage},
		"stub too old for TDX":        {Boot{Kind: RTMR, Kernel: bytes.Replace(good, []byte("stub 257"), []byte("stub 255"), 1)}, ErrImage},
		"second initial file system":  {Boot{Kernel: good, Initrd: []byte("x")}, ErrBoot},
		"kernel alone from a disk":    {Boot{Kernel: app, Disk: gptDisk()}, ErrBoot},
		"disk without partitions":     {Boot{Kernel: good, Disk: make([]byte, 4096)}, ErrDisk},
		"disk that is empty":          {Boot{Kernel: good, Disk: []byte{}}, ErrDisk},
		"memory for an image that is": {Boot{Kernel: good, Memory: 1 << 30}, ErrBoot},
	} {
		if c.boot.Kind == "" {
			c.boot.Kind = PCR
		}
		if l, err := c.boot.Log(); !errors.Is(err, c.want) || l != nil {
			t.Errorf("%s: got %v, want %v and no log", name, err, c.want)
		}
	}
}

func gptDisk() []byte {
	disk := make([]byte, 40*512)
	copy(disk[512:], "EFI PART")
	disk[512+72], disk[512+80], disk[512+84] = 2, 128, 128
	return disk
}

func FuzzBoot(f *testing.F) {
	f.Add(buildUKI(f), gptDisk())
	f.Add(readLog(f, "boot/app.efi"), []byte(nil))
	f.Fuzz(func(t *testing.T, kernel, disk []byte) {
		l, err := (&Boot{Kind: PCR, Kernel: kernel, Disk: disk}).Log()
		if (l == nil) != (err != nil) {
			t.Fatalf("Log = %v, %v; want either a log or an error", l, err)
		}
	})
}

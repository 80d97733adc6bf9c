package main

import (
	"crypto/aes"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"syscall"

	"golang.org/x/crypto/xts"

	"github.com/claviger/claviger/cmd/internal/guest"
)

// A kernel without a device mapper cannot open an encrypted disk, so the tests use a stand-in for cryptsetup. It calls the real program
// for headers and keys. It implements 'open' by decrypting the data into the file mapper/NAME, and 'close' by encrypting that file again.
// With a device mapper, it only executes the real program.

// standInDir takes the place of /dev/mapper, in the directory where the command runs.
const standInDir = "mapper"

func standInPath(name string) string { return filepath.Join(standInDir, name) }

// standIn is the state that 'open' saves for 'close'.
type standIn struct {
	Device string
	Key    []byte
	Sector int
}

// hasDeviceMapper reports whether disks can really be opened here.
func hasDeviceMapper() bool {
	f, err := os.OpenFile("/dev/mapper/control", os.O_RDWR, 0)
	if err == nil {
		f.Close()
	}
	return err == nil
}

// realCryptsetup returns the path of the real program, or nothing.
func realCryptsetup() string {
	self, err := os.Executable()
	if err != nil {
		return ""
	}
	mine, err := os.Stat(self)
	if err != nil {
		return ""
	}
	for _, dir := range filepath.SplitList(os.Getenv("PATH")) {
		name := filepath.Join(dir, "cryptsetup")
		at, err := os.Stat(name)
		if err == nil && !os.SameFile(at, mine) && at.Size() != mine.Size() {
			return name
		}
	}
	return ""
}

// cryptsetupStandIn is main of the program cryptsetup in tests.
func cryptsetupStandIn() {
	real, args := realCryptsetup(), os.Args[1:]
	if real == "" {
		fmt.Fprintln(os.Stderr, "cryptsetup is not installed")
		os.Exit(1)
	}
	var err error
	switch {
	case hasDeviceMapper() || slices.Contains(args, "--test-passphrase"):
		err = syscall.Exec(real, os.Args, os.Environ())
	case slices.Contains(args, "open"):
		err = openWithoutKernel(real, args)
	case slices.Contains(args, "close"):
		err = closeWithoutKernel(args[len(args)-1])
	default:
		err = syscall.Exec(real, os.Args, os.Environ())
	}
	if err != nil {
		fmt.Fprintln(os.Stderr, "STAND-IN for cryptsetup:", err)
		os.Exit(1)
	}
}

func openWithoutKernel(real string, args []string) error {
	flag := func(name string) string { return args[slices.Index(args, name)+1] }
	s, name := standIn{Device: args[len(args)-2]}, args[len(args)-1]
	if _, err := os.Stat(standInPath(name)); err == nil {
		return errors.New("the name is in use")
	}
	key := name + ".volume-key"
	defer os.Remove(key)
	inherited := []*os.File{os.NewFile(3, "header"), os.NewFile(4, "key")} // once: each os.File closes its descriptor when it is collected
	with := func(args ...string) ([]byte, error) {
		cmd := exec.Command(real, args...)
		cmd.Stderr = os.Stderr
		cmd.ExtraFiles = inherited
		return cmd.Output()
	}
	text, err := with("luksDump", "--dump-json-metadata", flag("--header"))
	if err != nil {
		return err
	}
	if s.Sector, err = strconv.Atoi(string(regexp.MustCompile(`"sector_size": *(\d+)`).FindSubmatch(text)[1])); err != nil {
		return err
	}
	if _, err := with("luksDump", "--batch-mode", "--dump-volume-key", "--volume-key-file", key, "--key-slot", flag("--key-slot"), "--key-file", flag("--key-file"), flag("--header")); err != nil {
		return err
	}
	if s.Key, err = os.ReadFile(key); err != nil {
		return err
	}
	raw, err := os.ReadFile(s.Device)
	if err != nil {
		return err
	}
	if err := s.transformSectors(raw[diskHeader:], (*xts.Cipher).Decrypt); err != nil {
		return err
	}
	state, err := json.Marshal(s)
	if err != nil {
		return err
	}
	return errors.Join(os.MkdirAll(standInDir, 0o700), os.WriteFile(standInPath(name), raw[diskHeader:], 0o600), os.WriteFile(name+".stand-in", state, 0o600))
}

// diskHeader is where the data of a disk begin.
const diskHeader = 16 << 20

func closeWithoutKernel(name string) error {
	state, err := os.ReadFile(name + ".stand-in")
	if err != nil {
		return fmt.Errorf("%s is not open", name)
	}
	var s standIn
	if err := json.Unmarshal(state, &s); err != nil {
		return err
	}
	data, err := os.ReadFile(standInPath(name))
	if err != nil {
		return err
	}
	if err := s.transformSectors(data, (*xts.Cipher).Encrypt); err != nil {
		return err
	}
	f, err := os.OpenFile(s.Device, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	_, err = f.WriteAt(data, diskHeader)
	return errors.Join(err, f.Close(), os.Remove(standInPath(name)), os.Remove(name+".stand-in"))
}

// transformSectors changes every sector in place, as dm-crypt does with aes-xts-plain64: sectors are counted in units of 512 bytes.
func (s *standIn) transformSectors(data []byte, change func(c *xts.Cipher, dst, src []byte, sector uint64)) error {
	c, err := xts.NewCipher(aes.NewCipher, s.Key)
	if err != nil {
		return err
	}
	for at := 0; at+s.Sector <= len(data); at += s.Sector {
		change(c, data[at:at+s.Sector], data[at:at+s.Sector], uint64(at/512))
	}
	return nil
}

// mappedPath returns the file with the data of an open disk.
func mappedPath(dir, name string) string {
	if hasDeviceMapper() {
		return "/dev/mapper/" + name
	}
	return filepath.Join(dir, standInPath(name))
}

// withoutDisks says why nothing can be tested with disks here, if that is so.
func withoutDisks() string {
	if realCryptsetup() == "" {
		return "SKIPPED: cryptsetup is not installed, so no disk was encrypted"
	}
	return ""
}

// howDisksOpen says what a test with disks proves here.
func howDisksOpen() string {
	if hasDeviceMapper() {
		return "disks are opened by the kernel"
	}
	return "STAND-IN: this kernel has no device mapper. Headers and keys are cryptsetup's, and the test decrypts the data itself"
}

func addCommands(commands map[string]func()) {
	commands["cryptsetup"], commands["on-fake"] = cryptsetupStandIn, onFake
	if !hasDeviceMapper() {
		guest.MapperDir = standInDir
	}
}

//go:build linux

package main

import (
	"bytes"
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"
)

func TestCrashReportHasNoRegisters(t *testing.T) {
	const logged = "time=now msg=\"index 0x1500\"\n"
	var console bytes.Buffer
	f := &tracebackFilter{console: &console}
	for _, b := range []byte(logged + "kds.derive({0xc0ffee, 0x20?})\n\tderive.go:12 +0x1d\nrax    0xc0ffee\n000000c000012340: 00000000c0ffee00  text\n") { // the runtime prints in pieces
		f.Write([]byte{b})
	}
	if want := logged + "kds.derive({0x_, 0x_?})\n\tderive.go:12 +0x_\nrax    0x_\n0x_\n"; console.String() != want {
		t.Errorf("got %q, want %q", &console, want)
	}
}

// A guest has no claviger-init, so its console's unit masks the same values.
func TestGuestConsoleHasNoRegisters(t *testing.T) {
	unit, err := os.ReadFile("../../deploy/image/folder/usr/lib/systemd/system/claviger-console.service")
	if err != nil {
		t.Fatal(err)
	}
	match := regexp.MustCompile(`(?m)^Environment="(MASK=.*)"\nExecStart=sh -c 'journalctl [^|]*\|(.*)'$`).FindSubmatch(unit)
	if match == nil {
		t.Fatal("the unit does not filter the journal")
	}
	const prefix = "[    9.123456] claviger-system[321]:"
	const logged = prefix + " time=now msg=\"index 0x1500\"\n"
	filter := exec.CommandContext(t.Context(), "sh", "-c", strings.ReplaceAll(string(match[2]), "$$", "$"))
	filter.Env = append(os.Environ(), string(match[1]))
	filter.Stdin = strings.NewReader(logged + prefix + " seal.open({0xc0ffee, 0x20?})\n" + prefix + " rax    0xc0ffee\n" +
		prefix + " 000000c000012340: 00000000c0ffee00  text\n")
	got, err := filter.Output()
	if err != nil {
		t.Fatal(err)
	}
	if want := logged + prefix + " seal.open({0x_, 0x_?})\n" + prefix + " rax    0x_\n" + prefix + "0x_\n"; string(got) != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

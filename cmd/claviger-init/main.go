//go:build linux

// Command claviger-init is the first process in the images of key nodes and function hosts. It prepares the kernel, gets an address,
// mounts the data, and runs one daemon. docs/how-to/images.md describes the images.
//
// The owner of the VM is the adversary. So the init takes no arguments, no environment and no input from the console or the firmware.
// It reads numbers from DHCP and NTP, and disks. It starts no program but the daemon.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/cmd/internal/timeservers"
	"github.com/claviger/claviger/internal/pause"
)

// Files that deploy/image/init.postinst puts into the image.
const (
	profileFile  = "/usr/lib/claviger/profile"
	moduleFolder = "/usr/lib/claviger/modules"
	templateFile = "/usr/lib/claviger/empty.ext4.gz"
)

const (
	pollInterval = 2 * time.Second  // for new disks and network cards
	addressWait  = 30 * time.Second // after it, the daemon starts without an address
)

// profile is what differs between the images.
type profile struct {
	command     []string
	folder      string // the mount point of the data
	sharedByTag bool   // the data is a folder of the host, and not a disk
	hasInbox    bool
	compiles    bool // the daemon writes machine code
}

var nodeCommand = []string{"/usr/bin/clavigerd", "--setup", "/var/lib/clavigerd/node.yaml"}

var profiles = map[string]profile{
	"node":      {command: nodeCommand, folder: "/var/lib/clavigerd", sharedByTag: true},
	"node-disk": {command: nodeCommand, folder: "/var/lib/clavigerd", hasInbox: true},
	"functions": {command: []string{"/usr/bin/claviger-fn", "--setup", "/var/lib/claviger-fn/fn.yaml"}, folder: "/var/lib/claviger-fn", hasInbox: true, compiles: true},
}

func main() {
	log.SetFlags(0)
	log.SetPrefix("claviger-init: ")
	if os.Getpid() != 1 {
		fmt.Println("This program is the init process of a Claviger image, and is not run by hand. See docs/how-to/images.md.\n\nUsage:\n  claviger-init")
		if !slices.Contains(os.Args, "--help") {
			os.Exit(2)
		}
		return
	}
	new(lastProblem).report(ignoreInput(unix.Stderr))
	if err := runMachine(); err != nil {
		log.Print(err)
	}
	log.Print("the machine powers off")
	unix.Sync()
	log.Fatal(unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF))
}

// runMachine returns after the power button, or when the machine cannot be made safe.
func runMachine() error {
	name, err := os.ReadFile(profileFile)
	p, known := profiles[strings.TrimSpace(string(name))]
	if !known {
		return fmt.Errorf("the image has the unknown profile %q (%v)", name, err)
	}
	if err := prepareKernel(); err != nil {
		return err
	}
	ctx, powerOff := context.WithCancel(context.Background())
	defer powerOff()
	watchPowerButtons(powerOff)
	online, setOnline := context.WithCancel(ctx)
	defer setOnline()
	go runNetwork(setOnline)

	data := &dataFolder{profile: p, disks: diskFolders{sys: "/sys/class/block", dev: "/dev"}}
	defer data.close()
	if !data.open(ctx) {
		return nil
	}
	data.watch(ctx)
	if pause.For(online, addressWait) == nil {
		log.Print("the machine has no address yet; the daemon starts without one")
	}
	go clockKeeper{file: filepath.Join(p.folder, timeservers.File), cards: "/sys/class/net", slew: slewKernelClock}.run(ctx)
	ended := make(chan error)
	go func() { ended <- runDaemon(ctx, p) }()
	return <-ended
}

// retry repeats a step until it succeeds, and reports whether it did.
func retry(ctx context.Context, step func() error) bool {
	var problem lastProblem
	for problem.report(step()) {
		if pause.For(ctx, pollInterval) != nil {
			return false
		}
	}
	return true
}

// lastProblem keeps a lasting error from filling the console.
type lastProblem struct {
	text    string
	printed time.Time
}

// report prints an error that is new, or a minute old. It reports whether there is an error.
func (p *lastProblem) report(err error) bool {
	if err == nil {
		*p = lastProblem{}
	} else if err.Error() != p.text || time.Since(p.printed) >= time.Minute {
		*p = lastProblem{err.Error(), time.Now()}
		log.Print(err)
	}
	return err != nil
}

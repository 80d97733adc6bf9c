//go:build linux

// Command claviger-init is the first process in the images of key nodes and function hosts. It prepares the kernel, gets
// an address, mounts the data, and runs one daemon. docs/how-to/images.md describes the images.
//
// The owner of the VM is the adversary. So the init accepts no arguments, no environment, and no input from the console or
// the firmware. Its only inputs are the disks, and numeric values from DHCP and NTP. The daemon is the only program that
// it starts.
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
	addressWait  = 30 * time.Second // after this time, the daemon starts without an address
)

// profile holds the settings that differ between the images.
type profile struct {
	command      []string
	folder       string // the mount point of the data
	usesVirtiofs bool   // the data is a shared folder of the host, and not a disk
	hasInbox     bool   // files from inbox disks are copied into the data folder
	usesJIT      bool   // the daemon generates machine code at run time

	stopTimeout time.Duration // between SIGTERM and SIGKILL
}

var nodeCommand = []string{"/usr/bin/clavigerd", "--setup", "/var/lib/clavigerd/node.yaml"}

var profiles = map[string]profile{
	"node":      {command: nodeCommand, folder: "/var/lib/clavigerd", usesVirtiofs: true, stopTimeout: nodeStopTimeout},
	"node-disk": {command: nodeCommand, folder: "/var/lib/clavigerd", hasInbox: true, stopTimeout: nodeStopTimeout},
	"functions": {
		command:     []string{"/usr/bin/claviger-fn", "--setup", "/var/lib/claviger-fn/fn.yaml"},
		folder:      "/var/lib/claviger-fn",
		stopTimeout: hostStopTimeout,
		hasInbox:    true,
		usesJIT:     true,
	},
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
	new(errorThrottle).report(ignoreInput(unix.Stderr)) // standard error is the console
	if err := runMachine(); err != nil {
		log.Print(err)
	}
	log.Print("the machine powers off")
	unix.Sync()
	log.Fatal(unix.Reboot(unix.LINUX_REBOOT_CMD_POWER_OFF))
}

// runMachine boots the machine and runs the daemon. It returns after the power button was pressed, or with an error if the
// machine cannot be secured.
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
	online, setOnline := context.WithCancel(ctx) // ends when the first card has an address
	defer setOnline()
	go runNetwork(setOnline)

	data := &dataFolder{profile: p, disks: diskFolders{sys: "/sys/class/block", dev: "/dev"}}
	defer data.close()
	if !data.open(ctx) {
		return nil
	}
	data.startWatching(ctx)
	if pause.For(online, addressWait) == nil { // nil means that addressWait has passed before any card got an address
		log.Print("the machine has no address yet; the daemon starts without one")
	}

	clock := clockKeeper{
		serversFile: filepath.Join(p.folder, timeservers.File),
		cardsFolder: "/sys/class/net",
		slew:        slewKernelClock,
	}
	go clock.run(ctx)

	ended := make(chan error)
	go func() { ended <- runDaemon(ctx, p) }()
	return <-ended
}

// retryUntilSuccess repeats a step until it succeeds, and logs its errors. It returns false if ctx ends first.
func retryUntilSuccess(ctx context.Context, step func() error) bool {
	var throttle errorThrottle
	for throttle.report(step()) { // report returns true if the step has failed
		if pause.For(ctx, pollInterval) != nil {
			return false
		}
	}
	return true
}

// errorThrottle keeps a persistent error from flooding the console.
type errorThrottle struct {
	text    string
	printed time.Time
}

// report logs err, unless it has logged the same error within the last minute. It returns whether err is non-nil.
func (t *errorThrottle) report(err error) bool {
	if err == nil {
		*t = errorThrottle{}
		return false
	}
	if err.Error() != t.text || time.Since(t.printed) >= time.Minute {
		*t = errorThrottle{text: err.Error(), printed: time.Now()}
		log.Print(err)
	}
	return true
}

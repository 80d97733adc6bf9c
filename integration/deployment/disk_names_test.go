package deployment

import (
	"fmt"
	"os"
	"os/exec"
	"path"
	"regexp"
	"testing"

	"github.com/claviger/claviger/integration/internal/repo"
	"github.com/claviger/claviger/integration/internal/shelltest"
)

// fakeIdentify is Perl code that runs a script without a disk. It fakes the NVMe Identify ioctl, and puts $TEXT at the byte $AT, in the
// vendor-specific part of the response.
const fakeIdentify = `
BEGIN { *CORE::GLOBAL::ioctl = sub (*$$) { "0 but true" } }
my $code = do { local $/; <> };
$code =~ s/^vec\(my \$data.*$/$& substr(\$data, \$ENV{AT}, length \$ENV{TEXT}) = \$ENV{TEXT};/m or die "the script has changed\n";
@ARGV = "/dev/null";
eval $code or die $@;
`

// google-disk-name prints the device name that Google Cloud reports for a disk, and refuses names that are unsafe in a path.
func TestGoogleDisksGetTheirDeviceNames(t *testing.T) {
	t.Parallel()
	shelltest.NeedPrograms(t, "perl")
	for name, valid := range map[string]bool{"db-data": true, "db.data": true, "DB_1": true, "": false, "../sda": false, "db data": false} {
		cmd := exec.CommandContext(t.Context(), "perl", "-e", fakeIdentify, "../../deploy/image/guest/usr/lib/claviger/google-disk-name")
		cmd.Env = append(os.Environ(), "AT=384", `TEXT={"device_name":"`+name+`","disk_type":"PERSISTENT"}`)
		out, err := cmd.Output()
		if (err == nil) != valid || (string(out) == name+"\n") != valid {
			t.Errorf("device name %q: got output %q and error %v, want it accepted: %t", name, out, err, valid)
		}
	}
}

// AWS reports a volume's device name in several forms. A guest that did not recognise the previous disk would continue on it.
func TestEBSVolumesGetTheirDeviceNames(t *testing.T) {
	t.Parallel()
	shelltest.NeedPrograms(t, "perl")
	for name, want := range map[string]string{"/dev/sdp": "sdp", "sdp": "sdp", "/dev/xvdp": "sdp", "xvdp": "sdp", "/dev/sdf": "sdf", "": ""} {
		cmd := exec.CommandContext(t.Context(), "perl", "-e", fakeIdentify, "../../deploy/image/guest/usr/lib/claviger/ebs-device-name")
		cmd.Env = append(os.Environ(), "AT=3072", fmt.Sprintf("TEXT=%-32s", name))
		if out, err := cmd.Output(); err != nil || string(out) != want+"\n" {
			t.Errorf("device name %q: got output %q and error %v, want %q", name, out, err, want)
		}
	}
}

// Azure attaches data disks to three SCSI controllers. The controller f8b3781a has the boot disk, which must not take a data disk's name.
func TestAzureDataDisksGetNamesOnEveryController(t *testing.T) {
	t.Parallel()
	rules := repo.ReadFile(t, "deploy/image/guest/usr/lib/udev/rules.d/60-claviger-disks.rules")
	patterns := regexp.MustCompile(`ATTRS\{device_id\}=="([^"]*)".*disk/azure/data/by-lun/`).FindAllStringSubmatch(rules, -1)
	for controller, want := range map[string]int{"f8b3781a": 0, "f8b3781b": 1, "f8b3781c": 1, "f8b3781d": 1} {
		matches := 0
		for _, pattern := range patterns {
			matched, err := path.Match(pattern[1], "{"+controller+"-1e82-4818-a1c3-63d806ec15bb}")
			if err != nil {
				t.Fatal(err)
			}
			if matched {
				matches++
			}
		}
		if matches != want {
			t.Errorf("%d rules name the disks of the controller %s, want %d", matches, controller, want)
		}
	}
}

package awsnitro

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"strings"
	"syscall"
	"time"

	"github.com/google/go-tpm/tpm2"
	"github.com/google/go-tpm/tpm2/transport"

	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/internal/queue"
	"github.com/claviger/claviger/internal/pause"
	"github.com/claviger/claviger/internal/tsm"
)

const (
	// tpmDevice is open in one program at a time. The shared device /dev/tpmrm0 refuses AWS's command.
	tpmDevice = "/dev/tpm0"
	busyLimit = 30 * time.Second
	busyPause = 20 * time.Millisecond

	registerImage = "register the AMI with '--boot-mode uefi --tpm-support v2.0', and launch a new instance from it"
)

// instance is the kernel of an EC2 instance.
type instance struct{ tsm.Kernel }

// OpenInstance returns the TEE of this EC2 instance. Elsewhere it fails with enclave.ErrUnsupported and says what is missing. It sends no
// command to the TPM, so an instance type whose TPM is too small fails at the first Quote.
func OpenInstance(c Config) (*TEE, error) {
	m := instance{c.kernel()}
	if vendor := m.readDMI("sys_vendor"); vendor != "Amazon EC2" {
		return nil, unsupported(&tsm.Fault{Need: tsm.NeedGuest, Err: fmt.Errorf("the firmware reports the vendor %q", vendor), Remedy: "this is not an EC2 instance on the AWS Nitro System"})
	}
	if err := refuseOtherGuests(m, c.BesideSNP); err != nil {
		return nil, unsupported(err)
	}
	device, err := m.Open(tpmDevice)
	if err == nil {
		err = device.Close()
	}
	if err != nil && !errors.Is(err, syscall.EBUSY) {
		return nil, unsupported(m.explainOpen(err))
	}
	return &TEE{kind: enclave.NitroTPM, turns: queue.New(1), exchange: m.askTPM}, nil
}

// readDMI returns what the firmware says, or nothing. The text serves for advice, and proves nothing.
func (m instance) readDMI(name string) string {
	text, _ := m.Read("/sys/class/dmi/id/"+name, 64)
	return strings.TrimSpace(string(text))
}

func (m instance) lacks(name string) bool {
	_, err := m.Read(name, 1)
	return errors.Is(err, fs.ErrNotExist)
}

func (m instance) explainOpen(err error) error {
	switch noTPM := errors.Is(err, fs.ErrNotExist) && m.lacks("/sys/class/tpm/tpm0"); {
	case noTPM && m.lacks("/sys/firmware/efi"):
		return &tsm.Fault{Need: tsm.NeedUEFI, Err: err, Remedy: "this instance has booted without UEFI, which NitroTPM needs; " + registerImage}
	case noTPM:
		return &tsm.Fault{Need: tsm.NeedDevice, Err: err, Remedy: "this instance has no NitroTPM; " + registerImage + ". Its type must support NitroTPM, and its kernel needs the driver tpm_crb"}
	}
	return &tsm.Fault{Need: tsm.NeedRights, Err: err, Remedy: "only root and the user tss can use " + tpmDevice + "; in a systemd unit, grant access with BindPaths=, DeviceAllow= and CAP_DAC_OVERRIDE"}
}

// awaitDevice opens the TPM, and waits while another program has it.
func (m instance) awaitDevice(ctx context.Context) (io.ReadWriteCloser, error) {
	for end := time.Now().Add(busyLimit); ; {
		device, err := m.Open(tpmDevice)
		switch {
		case err == nil:
			return device, nil
		case !errors.Is(err, syscall.EBUSY):
			return nil, m.explainOpen(err)
		case !time.Now().Before(end):
			return nil, &tsm.Fault{Need: tsm.NeedRights, Err: err, Remedy: fmt.Sprintf(
				"another program has kept %s open for %s; find it with 'fuser %[1]s', and let it use /dev/tpmrm0", tpmDevice, busyLimit)}
		}
		if err := pause.For(ctx, busyPause); err != nil {
			return nil, err
		}
	}
}

// askTPM holds the device for one document only, so that other programs get their turn.
func (m instance) askTPM(ctx context.Context, request []byte) ([]byte, error) {
	device, err := m.awaitDevice(ctx)
	if err != nil {
		return nil, err
	}
	defer device.Close()
	// Do not wrap the device: go-tpm waits for an answer only if it gets the *os.File itself.
	answer, err := exchangeInIndex(transport.FromReadWriter(device), request)
	if err != nil {
		return nil, m.explainCommand(err)
	}
	return answer, nil
}

func (m instance) explainCommand(err error) error {
	fault := &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: "the NitroTPM returned no attestation document"}
	switch defining := errors.Is(err, errDefine); {
	case defining && (errors.Is(err, tpm2.TPMRCSize) || errors.Is(err, tpm2.TPMRCValue)):
		fault.Need, fault.Remedy = tsm.NeedRoom, fmt.Sprintf(
			"the TPM of the instance type %q is too small for a document, as on a t3; choose another type, such as c7i", m.readDMI("product_name"))
	case defining && errors.Is(err, tpm2.TPMRCNVSpace):
		fault.Need, fault.Remedy = tsm.NeedRoom, "the TPM's memory is full; list its indexes with 'tpm2_nvreadpublic', and remove unused ones with 'tpm2_nvundefine'"
	case defining && errors.Is(err, tpm2.TPMRCNVDefined):
		fault.Need, fault.Remedy = tsm.NeedRoom, fmt.Sprintf("another program uses the TPM's index %#x; give that program another index", uint32(messageIndex))
	case errors.Is(err, tpm2.TPMRCBadAuth):
		fault.Need, fault.Remedy = tsm.NeedRights, "the TPM's owner has a password; remove it with 'tpm2_changeauth -c owner -p PASSWORD'"
	case errors.Is(err, tpm2.TPMRCLockout):
		fault.Remedy = "the TPM is locked; unlock it with 'tpm2_dictionarylockout --clear-lockout'"
	case errors.Is(err, tpm2.TPMRCCommandCode):
		fault.Remedy = "this TPM does not support AWS's attestation command; choose a newer instance type, such as c7i"
	}
	return fault
}

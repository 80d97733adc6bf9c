package azurevm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/tsm"
)

// reportInterval is slightly longer than the minimum time between two reports of the paravisor (openvmm,
// REPORT_TIMER_PERIOD). An earlier read returns the previous report, without an error.
const reportInterval = 2100 * time.Millisecond

// maxBindAttempts limits the attempts to get one bound report, which is a report with this program's data. Other programs
// in the VM share the TPM's NV index for user data and the rate limit, so an attempt can return a report with their data.
const maxBindAttempts = 5

var errUnbound = errors.New("the paravisor returned no report that binds this program's data")

// boundReport returns a new report of the paravisor that contains userData.
func (t *TEE) boundReport(ctx context.Context, userData [64]byte) (*hclReport, error) {
	for range maxBindAttempts {
		select {
		case <-time.After(time.Until(t.lastRead.Add(reportInterval))):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if err := t.writeUserData(userData); err != nil {
			return nil, err
		}
		r, err := t.readConsistentReport()
		if err != nil {
			return nil, err
		}
		if string(r.UserData) == string(userData[:]) {
			return r, nil
		}
	}
	return nil, &tsm.Fault{
		Need:   tsm.NeedQuote,
		Err:    errUnbound,
		Remedy: "check whether other programs in this VM keep requesting reports; otherwise the paravisor is too old for bound reports: stop and start the VM",
	}
}

func (t *TEE) writeUserData(userData [64]byte) error {
	tpm, err := t.openTPM()
	if err != nil {
		return err
	}
	defer tpm.Close()
	if err := writeNV(tpm, userDataIndex, userData[:]); err != nil {
		return &tsm.Fault{
			Need: tsm.NeedQuote,
			Err:  err,
			Remedy: fmt.Sprintf("the virtual TPM rejects the report data; if another program has defined the index, remove it with 'tpm2_nvundefine %#x'",
				uint32(userDataIndex)),
		}
	}
	return nil
}

package azurevm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/claviger/claviger/internal/tsm"
)

// reportPace is a little more than the time between two reports of the paravisor (openvmm, REPORT_TIMER_PERIOD). A read that comes
// earlier gets the previous report, and no error.
const reportPace = 2100 * time.Millisecond

// maxBindings bounds the tries for one report. Other programs of the VM share the index and the pace, so a try can be lost to them.
const maxBindings = 5

var errUnbound = errors.New("the paravisor returned no report that binds this program's data")

// boundReport returns a report of the paravisor that has the user data.
func (t *TEE) boundReport(ctx context.Context, userData [64]byte) (*parsed, error) {
	for range maxBindings {
		select {
		case <-time.After(time.Until(t.lastRead.Add(reportPace))):
		case <-ctx.Done():
			return nil, ctx.Err()
		}
		if err := t.writeUserData(userData); err != nil {
			return nil, err
		}
		r, err := t.report()
		if err != nil {
			return nil, err
		}
		if string(r.UserData) == string(userData[:]) {
			return r, nil
		}
	}
	return nil, &tsm.Fault{Need: tsm.NeedQuote, Err: errUnbound,
		Remedy: "check whether other programs in this VM keep requesting reports; otherwise the paravisor is too old for bound reports: stop and start the VM"}
}

func (t *TEE) writeUserData(userData [64]byte) error {
	tpm, err := t.tpm()
	if err != nil {
		return err
	}
	defer tpm.Close()
	if err := writeNV(tpm, userDataIndex, userData[:]); err != nil {
		return &tsm.Fault{Need: tsm.NeedQuote, Err: err, Remedy: fmt.Sprintf(
			"the virtual TPM rejects the report data; if another program has defined the index, remove it with 'tpm2_nvundefine %#x'", uint32(userDataIndex))}
	}
	return nil
}

package seal

import (
	"context"
	"errors"
	"fmt"

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/policy"
)

// ErrDebug says that this is a debug enclave.
var ErrDebug = errors.New("this is a debug enclave, so the host can read its memory: start a production " +
	"build, or write the constraint yourself with SEC:INSECURE")

// Unique returns the constraint that exactly the running code satisfies, for Config.Constraints: see policy.Of. No other build opens what is bound to it, as with ecrypto.SealWithUniqueKey.
//
// It is read from a quote, which comes through the host. [enclave.TEE] has to refuse one of another enclave: with the constraint of the host's
// code, and evidence of the host's enclave for the channel, this one would get a key that the host has, too.
func Unique(ctx context.Context, tee enclave.TEE) ([]string, error) {
	q, err := own(ctx, tee)
	if err != nil {
		return nil, err
	}
	c, err := policy.Of(q, false)
	if errors.Is(err, policy.ErrUnknownKernel) {
		return nil, fmt.Errorf("seal: %w: %w; use a policy that lists the approved builds", enclave.ErrUnsupported, err)
	}
	if err != nil {
		return nil, err
	}
	return []string{c.String()}, nil
}

// maxVersions bounds how many earlier security versions Product names.
const maxVersions = 64

// Product returns the constraints of the running product, for Config.Constraints: the first is satisfied by its builds from the running
// security version on, the others from earlier ones on. So a later build opens what an earlier one has sealed and not the other way
// round, as with ecrypto.SealWithProductKey. It fails with enclave.ErrUnsupported in a TDX guest, which has no signer.
func Product(ctx context.Context, tee enclave.TEE) ([]string, error) {
	q, err := own(ctx, tee)
	if err != nil {
		return nil, err
	}
	x := q.SGX()
	if x == nil {
		return nil, fmt.Errorf("seal: %w: guests have no signer; use a policy that lists the approved builds", enclave.ErrUnsupported)
	}
	any := fmt.Sprintf("S:%x PROD:%d", x.Report.MRSigner, x.Report.ISVProdID)
	var texts []string
	for v := int(x.Report.ISVSVN); v > 0 && len(texts) < maxVersions; v-- {
		texts = append(texts, fmt.Sprintf("%s REVOKE:%d", any, v-1))
	}
	return canonical(append(texts, any)...)
}

func own(ctx context.Context, tee enclave.TEE) (*attest.Quote, error) {
	raw, err := tee.Quote(ctx, [enclave.ReportDataSize]byte{})
	if err != nil {
		return nil, err
	}
	q, err := attest.ParseEvidence(raw)
	if err != nil {
		return nil, err
	}
	if q.Debug() {
		return nil, ErrDebug
	}
	return q, nil
}

func canonical(texts ...string) ([]string, error) {
	for i, text := range texts {
		c, err := policy.ParseConstraint(text)
		if err != nil {
			return nil, err
		}
		texts[i] = c.String()
	}
	return texts, nil
}

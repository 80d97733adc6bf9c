package evidence

import (
	"bytes"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/azure"
)

// Errors for evidence that does not meet a demand.
var (
	errDebug      = errors.New("the host can read this guest's memory")
	errReportData = errors.New("the report data does not match the required value")
	errNonce      = errors.New("the quote answers another challenge")
	errUserData   = errors.New("the user data does not match the required value")
	errVMPL       = errors.New("the report is from another privilege level")
	errMinTCB     = errors.New("the firmware is older than required")
	errPCRs       = errors.New("a PCR does not match the required value")
	errNotQuoted  = errors.New("a required PCR was not quoted")
)

var errEmpty = errors.New("it is empty; omit it, or check for an unset shell variable")

// Sizes of fields in the evidence, in bytes.
const (
	anySize           = 0 // for parseHex: the field has no fixed size
	reportDataSize    = 64
	azureUserDataSize = 64
	azurePCRSize      = 32
)

// demand holds what a test vector requires of the evidence. A field that is not set is not checked, except that debug guests
// are refused unless allowDebug is set.
type demand struct {
	reportData []byte
	nonce      []byte // the extra data of the TPM's quote, or the nonce of AWS's document
	userData   []byte // of the paravisor's report, or of AWS's document
	publicKey  []byte
	vmpl       *uint32
	minTCB     []byte
	allowDebug bool
	pcrs       map[int][]byte // on Azure, these are values of the SHA-256 bank
	selection  []int          // PCRs that must have been quoted
}

// parseDemand parses the demands of a request. It refuses any demand that is not checked for this kind of evidence.
func parseDemand(k *kind, demands map[string]json.RawMessage) (d demand, _ error) {
	for _, name := range slices.Sorted(maps.Keys(demands)) {
		if !slices.Contains(k.demands, name) {
			return d, fmt.Errorf("evidence of kind %s cannot meet the demand %q; its demands are: %s", k.name, name, joinOrNone(k.demands))
		}
		if err := d.parseValue(k, name, demands[name]); err != nil {
			return d, fmt.Errorf("demand %s: %w", name, err)
		}
	}
	return d, nil
}

// parseValue parses the value of one demand and stores it in d.
func (d *demand) parseValue(k *kind, name string, raw json.RawMessage) (err error) {
	userDataSize := azureUserDataSize
	pcrSize := azurePCRSize
	if k.variableSizes {
		userDataSize = anySize
		pcrSize = anySize
	}

	// Unquote a JSON string. Any other value keeps its JSON text.
	text := string(raw)
	_ = json.Unmarshal(raw, &text)
	text = strings.TrimSpace(text)
	if text == "" || text == "null" {
		return errEmpty
	}

	switch name {
	case "report_data":
		d.reportData, err = parseHex(text, reportDataSize)
	case "user_data":
		d.userData, err = parseHex(text, userDataSize)
	case "public_key":
		d.publicKey, err = parseHex(text, anySize)
	case "nonce":
		d.nonce, err = parseHex(text, anySize)
	case "min_tcb":
		d.minTCB, err = parseHex(text, len(snp.TCB{}))
	case "allow_debug":
		d.allowDebug = text == "true"
		if text != "true" && text != "false" {
			return errors.New("write true or false")
		}
	case "vmpl":
		const vmplBits = 2
		n, err := strconv.ParseUint(text, 10, vmplBits)
		if err != nil {
			return errors.New("a privilege level is a number from 0 to 3")
		}
		d.vmpl = new(uint32(n))
	case "pcr_selection":
		// json.Unmarshal would read a null in the list as PCR 0.
		if json.Unmarshal(raw, &d.selection) != nil || len(d.selection) == 0 || strings.Contains(text, "null") {
			return errors.New("write one or more numbers, as in [4, 11]")
		}
	case "pcrs":
		d.pcrs, err = parseDemandedPCRs(raw, pcrSize)
	default:
		return errors.New("it is not implemented")
	}
	return err
}

// parseHex decodes hex as people paste it: in either case, with white space, and with an optional 0x prefix. The result must
// have size bytes, unless size is anySize.
func parseHex(text string, size int) ([]byte, error) {
	digits := strings.ToLower(strings.Join(strings.Fields(text), ""))
	raw, err := hex.DecodeString(strings.TrimPrefix(digits, "0x"))
	switch {
	case err != nil:
		return nil, errors.New("write whole bytes in hexadecimal")
	case len(raw) == 0:
		return nil, errEmpty
	case size != anySize && len(raw) != size:
		return nil, fmt.Errorf("it has %d bytes, and the field has %d; write all of them, with any zeros at the end", len(raw), size)
	}
	return raw, nil
}

func parseDemandedPCRs(raw []byte, size int) (map[int][]byte, error) {
	var texts map[string]string
	if json.Unmarshal(raw, &texts) != nil || len(texts) == 0 {
		return nil, errors.New(`write one or more values of the SHA-256 bank, or on AWS of the SHA-384 bank, as in {"4": "a1b2…"}`)
	}
	pcrs := make(map[int][]byte)
	for number, text := range texts {
		n, err := strconv.Atoi(number)
		// Require the canonical spelling, because "04" and "4" would otherwise overwrite each other.
		if err != nil || strconv.Itoa(n) != number {
			return nil, fmt.Errorf("%q is not the number of a PCR", number)
		}
		pcrs[n], err = parseHex(text, size)
		if err != nil {
			return nil, fmt.Errorf("PCR %d: %w", n, err)
		}
	}
	return pcrs, nil
}

// checkMinTCB compares a report's firmware with a minimum in the form of the report's TCB field.
func checkMinTCB(r *snp.Report, p snp.Product, least snp.TCB) error {
	if least.Components(p).TCB(p) != least { // decoding and encoding again drops the reserved bytes
		return fmt.Errorf("%w: min_tcb sets bytes that are reserved on %s", snp.ErrProduct, p)
	}
	if below := r.ReportedTCB.Components(p).Below(least.Components(p)); below != "" {
		return fmt.Errorf("%w: %s", errMinTCB, below)
	}
	return nil
}

// checkSNP checks that a verified report meets the demand.
func (d *demand) checkSNP(r *snp.Report, p snp.Product) error {
	if r.Debug() && !d.allowDebug {
		return errDebug
	}
	if d.vmpl != nil && *d.vmpl != r.VMPL {
		return fmt.Errorf("%w: got %d, want %d", errVMPL, r.VMPL, *d.vmpl)
	}
	if d.minTCB != nil {
		if err := checkMinTCB(r, p, snp.TCB(d.minTCB)); err != nil {
			return err
		}
	}
	return checkDemandedValue(errReportData, d.reportData, r.ReportData[:])
}

// checkTPM checks that a verified TPM quote meets the demand.
func (d *demand) checkTPM(r *azure.Report, q *azure.Quote, quoted azure.Bank) error {
	if err := checkDemandedValue(errNonce, d.nonce, q.ExtraData); err != nil {
		return err
	}
	if err := checkDemandedValue(errUserData, d.userData, r.UserData); err != nil {
		return err
	}
	for _, n := range slices.Concat(d.selection, slices.Sorted(maps.Keys(d.pcrs))) {
		if quoted[n] == nil {
			return fmt.Errorf("%w: PCR %d", errNotQuoted, n)
		}
		if err := checkDemandedValue(errPCRs, d.pcrs[n], quoted[n]); err != nil {
			return fmt.Errorf("PCR %d: %w", n, err)
		}
	}
	return nil
}

// checkDemandedValue returns an error that wraps refusal if got differs from want. A nil want demands nothing.
func checkDemandedValue(refusal error, want, got []byte) error {
	if want == nil || bytes.Equal(want, got) {
		return nil
	}
	return fmt.Errorf("%w: got %x", refusal, got)
}

func joinOrNone(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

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

	"github.com/claviger/claviger/attest"
	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/policy"
)

// Refusals of a demand.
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

// demand is what the caller insists on. What it does not name is free, but for debug guests, which are refused.
type demand struct {
	reportData []byte
	nonce      []byte // the extra data of the TPM's quote, or the nonce of AWS's document
	userData   []byte // of the paravisor's report, or of AWS's document
	publicKey  []byte
	vmpl       *uint32
	minTCB     *minTCB
	allowDebug bool
	pcrs       map[int][]byte // of the SHA-256 bank on Azure
	selection  []int          // PCRs that must have been quoted
}

// demandFlags turns NAME=VALUE pairs into the demands of a batch line.
func demandFlags(pairs []string) (map[string]json.RawMessage, error) {
	demands := make(map[string]json.RawMessage)
	for _, pair := range pairs {
		name, value, _ := strings.Cut(pair, "=")
		if demands[name] != nil {
			return nil, fmt.Errorf("demand %s is given twice", name)
		}
		if demands[name] = json.RawMessage(value); name != "pcrs" && name != "pcr_selection" {
			demands[name], _ = json.Marshal(value) // a string always encodes
		}
	}
	return demands, nil
}

// parseDemand refuses every demand that the kind would not check.
func parseDemand(k *kind, demands map[string]json.RawMessage) (d demand, _ error) {
	for _, name := range slices.Sorted(maps.Keys(demands)) {
		if !slices.Contains(k.demands, name) {
			return d, fmt.Errorf("evidence of kind %s cannot meet the demand %q; its demands are: %s", k.name, name, list(k.demands))
		}
		if err := d.set(k, name, demands[name]); err != nil {
			return d, fmt.Errorf("demand %s: %w", name, err)
		}
	}
	return d, nil
}

func (d *demand) set(k *kind, name string, raw json.RawMessage) (err error) {
	userDataSize, pcrSize := 64, 32
	if k.anySize {
		userDataSize, pcrSize = 0, 0
	}
	text := string(raw)
	_ = json.Unmarshal(raw, &text) // a value that is no string stays as it is written
	if text = strings.TrimSpace(text); text == "" || text == "null" {
		return errEmpty
	}
	switch name {
	case "report_data":
		d.reportData, err = parseHex(text, 64)
	case "user_data":
		d.userData, err = parseHex(text, userDataSize)
	case "public_key":
		d.publicKey, err = parseHex(text, 0)
	case "nonce":
		d.nonce, err = parseHex(text, 0)
	case "min_tcb":
		d.minTCB, err = parseMinTCB(text)
	case "allow_debug":
		if d.allowDebug = text == "true"; text != "true" && text != "false" {
			return errors.New("write true or false")
		}
	case "vmpl":
		n, err := strconv.ParseUint(text, 10, 2)
		if err != nil {
			return errors.New("a privilege level is a number from 0 to 3")
		}
		d.vmpl = new(uint32(n))
	case "pcr_selection":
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

// parseHex reads bytes as people paste them. A size of 0 allows any.
func parseHex(text string, size int) ([]byte, error) {
	raw, err := hex.DecodeString(strings.TrimPrefix(strings.ToLower(strings.Join(strings.Fields(text), "")), "0x"))
	switch {
	case err != nil:
		return nil, errors.New("write whole bytes in hexadecimal")
	case len(raw) == 0:
		return nil, errEmpty
	case size != 0 && len(raw) != size:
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
		if err != nil || strconv.Itoa(n) != number { // "04" beside "4" would replace it
			return nil, fmt.Errorf("%q is not the number of a PCR", number)
		}
		if pcrs[n], err = parseHex(text, size); err != nil {
			return nil, fmt.Errorf("PCR %d: %w", n, err)
		}
	}
	return pcrs, nil
}

// minTCB is the oldest firmware that is accepted: 8 bytes as in the report, or versions by product as in policies.
type minTCB struct {
	raw      snp.TCB
	products map[string]snp.Components // by name in lower case; nil if raw counts
}

func parseMinTCB(text string) (*minTCB, error) {
	if !strings.Contains(text, "-") {
		raw, err := parseHex(text, len(snp.TCB{}))
		if err != nil {
			return nil, errors.New("use the form genoa-snp23-microcode84, or as 8 bytes in hexadecimal as in the report")
		}
		return &minTCB{raw: snp.TCB(raw)}, nil
	}
	floors := strings.Fields(strings.ReplaceAll(strings.ToLower(text), ",", " "))
	// Package policy owns the grammar. Its parser needs a whole constraint.
	if _, err := policy.ParseConstraint("SNP:" + strings.Repeat("11", 48) + " KERNEL_HASHES AMDTCB:" + strings.Join(floors, " AMDTCB:")); err != nil {
		return nil, err
	}
	m := &minTCB{products: make(map[string]snp.Components)}
	for _, floor := range floors {
		var c snp.Components
		versions := map[string]*uint8{"fmc": &c.FMC, "bootloader": &c.BootLoader, "tee": &c.TEE, "snp": &c.SNP, "microcode": &c.Microcode}
		parts := strings.Split(floor, "-")
		for _, part := range parts[1:] {
			name := strings.TrimRight(part, "0123456789")
			n, err := strconv.ParseUint(part[len(name):], 10, 8)
			if versions[name] == nil || err != nil {
				return nil, fmt.Errorf("%s is not checked here; 'claviger quote verify --constraint' checks it", part)
			}
			*versions[name] = uint8(n)
		}
		m.products[parts[0]] = c
	}
	return m, nil
}

func (m *minTCB) check(r *snp.Report, p snp.Product) error {
	var below string
	switch least, named := m.products[strings.ToLower(string(p))]; {
	case named:
		below = r.Below(p, least)
	case m.products != nil:
		return fmt.Errorf("%w: the machine is a %s, and min_tcb names no versions for it", snp.ErrProduct, p)
	case m.raw.Components(p).TCB(p) != m.raw:
		return fmt.Errorf("%w: min_tcb sets bytes that are reserved on %s", snp.ErrProduct, p)
	default:
		below = r.ReportedTCB.Components(p).Below(m.raw.Components(p))
	}
	if below != "" {
		return fmt.Errorf("%w: %s", errMinTCB, below)
	}
	return nil
}

// checkSNP holds a verified report against the demand.
func (d *demand) checkSNP(r *snp.Report, p snp.Product) error {
	if r.Debug() && !d.allowDebug {
		return errDebug
	}
	if d.vmpl != nil && *d.vmpl != r.VMPL {
		return fmt.Errorf("%w: got %d, want %d", errVMPL, r.VMPL, *d.vmpl)
	}
	if d.minTCB != nil {
		if err := d.minTCB.check(r, p); err != nil {
			return err
		}
	}
	return same(errReportData, d.reportData, r.ReportData[:])
}

// checkTDX holds the claims of a verified quote against the demand.
func (d *demand) checkTDX(c *attest.Claims) error {
	if s := c.TCB.Status; s == attest.StatusRevoked || s == attest.StatusNotSupported { // as 'claviger quote verify' does
		return &attest.Error{Stage: attest.StageTCB, Err: fmt.Errorf("no policy accepts the TCB status %s", s)}
	}
	if c.Debug && !d.allowDebug {
		return errDebug
	}
	return same(errReportData, d.reportData, c.ReportData[:])
}

// checkTPM holds a verified TPM quote against the demand.
func (d *demand) checkTPM(r *azure.Report, q *azure.Quote, quoted azure.Bank) error {
	if err := same(errNonce, d.nonce, q.ExtraData); err != nil {
		return err
	}
	if err := same(errUserData, d.userData, r.UserData); err != nil {
		return err
	}
	for _, n := range slices.Concat(d.selection, slices.Sorted(maps.Keys(d.pcrs))) {
		if quoted[n] == nil {
			return fmt.Errorf("%w: PCR %d", errNotQuoted, n)
		}
		if err := same(errPCRs, d.pcrs[n], quoted[n]); err != nil {
			return fmt.Errorf("PCR %d: %w", n, err)
		}
	}
	return nil
}

// same compares with a demanded value. It is nil if nothing was demanded.
func same(refusal error, want, got []byte) error {
	if want == nil || bytes.Equal(want, got) {
		return nil
	}
	return fmt.Errorf("%w: got %x", refusal, got)
}

func list(names []string) string {
	if len(names) == 0 {
		return "none"
	}
	return strings.Join(names, ", ")
}

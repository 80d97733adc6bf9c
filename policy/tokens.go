package policy

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest/azure"
	"github.com/claviger/claviger/attest/snp"
)

// Security is the least state of the platform that a constraint accepts.
type Security string

// The SEC levels, as R3 Conclave names them.
const (
	Secure   Security = "SECURE"   // UpToDate only
	Stale    Security = "STALE"    // also behind on patches; the default
	Insecure Security = "INSECURE" // debug enclaves, and those only, in a realm of their own
)

// clauses is a parsed constraint. Pointers are nil for tokens not given.
type clauses struct {
	governed            []byte   // id of a policy that people change, 32 bytes; nothing else is set then
	codes, signers, tds [][]byte // alternatives: MRENCLAVE, MRSIGNER (32 bytes), MRTD (48 bytes)
	snps, snpKeys       [][]byte // alternatives: MEASUREMENT, ID_KEY_DIGEST (48 bytes)
	prod, revoke        *uint16  // REVOKE:n stores n; ISVSVN must be at least n+1
	guestSVN, vmpl      *uint16
	kernelHashes        bool
	statelessTPM        bool
	boundReport         bool
	cpus                []string // products of AMD's; nil: all
	amdTCB              map[snp.Product]leastFirmware
	fields              map[string][]byte
	aws                 *awsKind // nil unless fields has registers of AWS
	firmwareOnly        bool
	sec                 Security
	expire              *period
	evaluation          *uint32  // lowest TCB evaluation data number
	advisories          []string // what a platform that is not UpToDate may lack, and nothing else; nil: whatever
	grace               int      // days, of a node policy
}

// tdxFields are the tokens that compare one field of TD evidence.
var tdxFields = []string{
	"RTMR0", "RTMR1", "RTMR2", "RTMR3", "SEAM", "MRCONFIGID", "MROWNER", "MROWNERCONFIG", "SERVICETD", "XFAM",
}

// pcrTokens are PCR0 to PCR23, registers of the virtual TPM of a VM on Azure.
var pcrTokens = func() (names []string) {
	for n := range azure.PCRs {
		names = append(names, fmt.Sprintf("PCR%d", n))
	}
	return names
}()

// fieldSizes are the tokens that compare one field, with its size in bytes.
var fieldSizes = func() map[string]int {
	sizes := map[string]int{"XFAM": 8, hostDataToken: 32}
	for _, name := range tdxFields {
		if sizes[name] == 0 {
			sizes[name] = 48
		}
	}
	for _, name := range pcrTokens {
		sizes[name] = 32
	}
	for _, name := range awsTokens {
		sizes[name] = 48
	}
	return sizes
}()

// fieldNames are the names of fields of evidence that a token has another name for.
var fieldNames = map[string]string{
	"MRENCLAVE": "C", "MRSIGNER": "S", "MRTD": "TD", "ISVPRODID": "PROD", "MRSIGNERSEAM": "SEAM", "MRSERVICETD": "SERVICETD",
	"MEASUREMENT": "SNP", "ID_KEY_DIGEST": "SNPKEY", "HOST_DATA": hostDataToken, "GUEST_SVN": guestSVNToken,
}

// canonicalOrder is the order of tokens in the canonical form.
var canonicalOrder = slices.Concat(
	[]string{
		"C", "S", "TD", "SNP", "SNPKEY", "PROD", "REVOKE", guestSVNToken, "RTMR0", "RTMR1", "RTMR2", "RTMR3",
		kernelHashesToken, hostDataToken, vmplToken,
	},
	pcrTokens,
	awsTokens,
	[]string{
		statelessTPMToken, boundReportToken, firmwareOnlyToken, "SEAM", "MRCONFIGID", "MROWNER", "MROWNERCONFIG", "SERVICETD", "XFAM", cpuToken, amdTCBToken,
		"SEC", "EXPIRE", evaluationToken, advisoryToken, graceToken, governedToken,
	},
)

// flags are tokens without a value.
var flags = []string{firmwareOnlyToken, kernelHashesToken, statelessTPMToken, boundReportToken}

// repeated are tokens that may stand more than once.
var repeated = []string{"C", "S", "TD", "SNP", "SNPKEY", advisoryToken, cpuToken, amdTCBToken}

// Tokens for machines of AMD's and on Azure, beside SNP, SNPKEY and the PCRs. Releases before 0.4 know none of them.
const (
	kernelHashesToken = "KERNEL_HASHES" // the launch measurement covers kernel, initial file system and command line, or firmware that holds them against HOSTDATA
	hostDataToken     = "HOSTDATA"
	guestSVNToken     = "GUESTSVN"
	vmplToken         = "VMPL"
	cpuToken          = "AMDCPU"
	amdTCBToken       = "AMDTCB"
)

// Demands on a VM on Azure, from feature level 13 on.
const (
	statelessTPMToken = "STATELESS_TPM" // the virtual TPM has no state from the host
	boundReportToken  = "BOUND_REPORT"  // the hardware's report was made for the evidence's report data
)

// machineTokens are the tokens that releases before 0.4 do not know.
var machineTokens = slices.Concat([]string{
	"SNP", "SNPKEY", kernelHashesToken, hostDataToken, guestSVNToken, vmplToken, cpuToken, amdTCBToken,
}, pcrTokens)

// These came after the first release, which knows none of them.
const (
	evaluationToken = "EVALUATION"
	advisoryToken   = "ADVISORY"
	graceToken      = "GRACE"
)

// Bounds of what they take.
const (
	maxAdvisories = 64
	maxGrace      = 90 // days
)

// amdAdvisory begins the names of AMD's bulletins.
const amdAdvisory = "AMD-SB-"

// advisoryForm is how Intel names its advisories, and AMD its bulletins.
var advisoryForm = regexp.MustCompile(`^(INTEL-SA-[0-9]{5}|` + amdAdvisory + `[0-9]{4})$`)

// governedToken names a policy of the cluster in place of everything else.
const governedToken = "POLICY"

// firmwareOnlyToken accepts a TD by its firmware alone; it takes no value.
const firmwareOnlyToken = "FIRMWARE_ONLY_UNSAFE"

// set stores one token. Duplicates of tokens that stand once have been
// refused before.
func (c *clauses) set(key, value string) *ParseError {
	switch key {
	case "C", "S", "TD", "SNP", "SNPKEY":
		return c.addAlternative(key, value)
	case kernelHashesToken:
		c.kernelHashes = true
	case statelessTPMToken:
		c.statelessTPM = true
	case boundReportToken:
		c.boundReport = true
	case guestSVNToken:
		return setNumber(&c.guestSVN, key, value, 65535)
	case vmplToken:
		return setNumber(&c.vmpl, key, value, 3)
	case cpuToken:
		return c.addCPU(value)
	case amdTCBToken:
		return c.addTCB(value)
	case governedToken:
		raw, perr := parseHex(key, value, governedSize)
		if perr != nil {
			return perr
		}
		c.governed = raw
	case "PROD":
		return setNumber(&c.prod, key, value, 65535)
	case "REVOKE":
		return setNumber(&c.revoke, key, value, 65534)
	case firmwareOnlyToken:
		c.firmwareOnly = true
	case "SEC":
		c.sec = Security(value)
		if c.sec != Secure && c.sec != Stale && c.sec != Insecure {
			return refuse(key, ErrValue, "use SECURE, STALE or INSECURE in capitals")
		}
	case "EXPIRE":
		p, err := parsePeriod(value)
		if err != nil {
			return refuse(key, ErrValue, "%v", err)
		}
		c.expire = &p
	case evaluationToken:
		n, err := strconv.ParseUint(value, 10, 32)
		if err != nil || n == 0 || strconv.FormatUint(n, 10) != value {
			return refuse(key, ErrValue, "use a decimal number from 1 on without leading zeros, as Intel numbers its evaluations")
		}
		c.evaluation = new(uint32(n))
	case advisoryToken:
		return c.addAdvisory(value)
	case graceToken:
		p, err := parsePeriod(value)
		if err != nil || p.months > 0 || p.days > maxGrace {
			return refuse(key, ErrValue, "use days or weeks, as in P14D, up to P%dD", maxGrace)
		}
		c.grace = p.days
	default:
		raw, perr := parseHex(key, value, fieldSizes[key])
		if perr != nil {
			return perr
		}
		c.fields[key] = raw
	}
	return nil
}

func (c *clauses) addAlternative(key, value string) *ParseError {
	list, size := &c.codes, 32
	switch key {
	case "S":
		list = &c.signers
	case "TD":
		list, size = &c.tds, 48
	case "SNP":
		list, size = &c.snps, 48
	case "SNPKEY":
		list, size = &c.snpKeys, 48
	}
	raw, perr := parseHex(key, value, size)
	if perr != nil {
		return perr
	}
	if bytes.Count(raw, []byte{0}) == len(raw) {
		return refuse(key, ErrValue, "all zeros is not a valid measurement")
	}
	if slices.ContainsFunc(*list, func(b []byte) bool { return bytes.Equal(b, raw) }) {
		return refuse(key, ErrDuplicate, "the value %s… appears twice; remove one", value[:8])
	}
	*list = append(*list, raw)
	slices.SortFunc(*list, bytes.Compare)
	return nil
}

func (c *clauses) addAdvisory(value string) *ParseError {
	switch {
	case !advisoryForm.MatchString(value):
		return refuse(advisoryToken, ErrValue, "write an advisory as Intel and AMD do, as in INTEL-SA-00334 or AMD-SB-3020")
	case slices.Contains(c.advisories, value):
		return refuse(advisoryToken, ErrDuplicate, "%s appears twice; remove one", value)
	case len(c.advisories) == maxAdvisories:
		return refuse(advisoryToken, ErrValue, "the limit is %d; update the platforms", maxAdvisories)
	}
	c.advisories = append(c.advisories, value)
	slices.Sort(c.advisories)
	return nil
}

func setNumber(dst **uint16, key, value string, limit uint64) *ParseError {
	n, err := strconv.ParseUint(value, 10, 16)
	if err != nil || n > limit || strconv.FormatUint(n, 10) != value {
		return refuse(key, ErrValue, "use a decimal number from 0 to %d without leading zeros", limit)
	}
	short := uint16(n)
	*dst = &short
	return nil
}

const hintAWSRegisters = "a register with 96 digits is from AWS, but the PCR tokens are for Azure; " +
	"write NITRO:<pcr0> NITRO_PCR1:… NITRO_PCR2:… for an enclave, or NITROTPM:<pcr4> and NITROTPM_PCR<n>:… for an instance"

func parseHex(key, value string, size int) ([]byte, *ParseError) {
	raw, err := hex.DecodeString(value)
	if err == nil && len(raw) == 48 && strings.HasPrefix(key, "PCR") {
		return nil, refuse(key, ErrValue, hintAWSRegisters)
	}
	if err != nil || len(raw) != size {
		return nil, refuse(key, ErrValue, "use exactly %d hexadecimal digits, in the quote's byte order; got %d characters", 2*size, len(value))
	}
	return raw, nil
}

// values returns the canonical values of a token, none if it is not given.
func (c *clauses) values(key string) []string {
	var list [][]byte
	switch key {
	case "C":
		list = c.codes
	case "S":
		list = c.signers
	case "TD":
		list = c.tds
	case "SNP":
		list = c.snps
	case "SNPKEY":
		list = c.snpKeys
	case guestSVNToken:
		return number(c.guestSVN)
	case vmplToken:
		return number(c.vmpl)
	case cpuToken:
		return c.cpus
	case amdTCBToken:
		return c.tcbValues()
	case governedToken:
		if c.governed != nil {
			list = [][]byte{c.governed}
		}
	case "PROD":
		return number(c.prod)
	case "REVOKE":
		return number(c.revoke)
	case "SEC":
		if c.governed != nil {
			return nil
		}
		return []string{string(c.sec)}
	case "EXPIRE":
		if c.expire == nil {
			return nil
		}
		return []string{c.expire.String()}
	case evaluationToken:
		if c.evaluation == nil {
			return nil
		}
		return []string{strconv.FormatUint(uint64(*c.evaluation), 10)}
	case advisoryToken:
		return c.advisories
	case graceToken:
		if c.grace == 0 {
			return nil
		}
		return []string{period{days: c.grace}.String()}
	default:
		if raw, ok := c.fields[key]; ok {
			list = [][]byte{raw}
		}
	}
	out := make([]string, len(list))
	for i, raw := range list {
		out[i] = hex.EncodeToString(raw)
	}
	return out
}

func number(n *uint16) []string {
	if n == nil {
		return nil
	}
	return []string{strconv.FormatUint(uint64(*n), 10)}
}

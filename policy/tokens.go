package policy

import (
	"bytes"
	"encoding/hex"
	"fmt"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/claviger/claviger/attest/snp"
	"github.com/claviger/claviger/internal/azure"
	"github.com/claviger/claviger/internal/lazyregexp"
	"github.com/claviger/claviger/internal/period"
)

// Security is the value of the SEC token: the minimum security level of the platforms that a constraint accepts.
type Security string

// The SEC levels, as R3 Conclave names them.
const (
	Secure   Security = "SECURE"   // UpToDate only
	Stale    Security = "STALE"    // also platforms that are behind on patches; the default
	Insecure Security = "INSECURE" // only debug enclaves; their keys are derived separately from production keys
)

// clauses holds the parsed tokens of a constraint. A pointer is nil if its token is absent.
type clauses struct {
	governed            []byte   // POLICY: the id of a governed policy, 32 bytes; excludes all other tokens
	codes, signers, tds [][]byte // alternatives C, S and TD: MRENCLAVE, MRSIGNER (32 bytes), MRTD (48 bytes)
	snps, snpKeys       [][]byte // alternatives SNP and SNPKEY: MEASUREMENT, ID_KEY_DIGEST (48 bytes)
	prod, revoke        *uint16  // REVOKE:n stores n; ISVSVN must be at least n+1
	guestSVN, vmpl      *uint16
	kernelHashes        bool
	statelessTPM        bool
	boundReport         bool
	cpus                []string // AMDCPU: the accepted products; nil accepts all
	amdTCB              map[snp.Product]minimumFirmware
	fields              map[string][]byte // the values of the tokens in fieldSizes
	aws                 *awsKind          // nil unless fields has tokens for AWS
	firmwareOnly        bool
	sec                 Security
	expire              *period.Period
	evaluation          *uint32  // minimum TCB evaluation data number
	advisories          []string // the only advisories that may affect a platform that is not UpToDate; nil accepts all
	grace               int      // in days; it has an effect only in a node policy, see Constraint.Grace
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

// fieldSizes maps each token that is compared with one field of the evidence to that field's size in bytes.
var fieldSizes = func() map[string]int {
	sizes := map[string]int{"XFAM": 8, hostDataToken: 32}
	for _, name := range tdxFields {
		// All TDX fields other than XFAM have 48 bytes.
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

// tokenForFieldName maps the vendors' names of evidence fields to the tokens that compare them, where the two differ. It is
// only for error messages.
var tokenForFieldName = map[string]string{
	"MRENCLAVE":     "C",
	"MRSIGNER":      "S",
	"MRTD":          "TD",
	"ISVPRODID":     "PROD",
	"MRSIGNERSEAM":  "SEAM",
	"MRSERVICETD":   "SERVICETD",
	"MEASUREMENT":   "SNP",
	"ID_KEY_DIGEST": "SNPKEY",
	"HOST_DATA":     hostDataToken,
	"GUEST_SVN":     guestSVNToken,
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
		statelessTPMToken, boundReportToken, firmwareOnlyToken,
		"SEAM", "MRCONFIGID", "MROWNER", "MROWNERCONFIG", "SERVICETD", "XFAM", cpuToken, amdTCBToken,
		"SEC", "EXPIRE", evaluationToken, advisoryToken, graceToken, governedToken,
	},
)

// flagTokens are tokens without a value.
var flagTokens = []string{firmwareOnlyToken, kernelHashesToken, statelessTPMToken, boundReportToken}

// repeatableTokens are the tokens that may occur more than once.
var repeatableTokens = []string{"C", "S", "TD", "SNP", "SNPKEY", advisoryToken, cpuToken, amdTCBToken}

// Tokens for AMD machines, in addition to SNP and SNPKEY. They need feature level 8. A cluster's feature level says which
// tokens all of its nodes can parse; see Constraint.FeatureLevel.
const (
	// kernelHashesToken states that the launch measurement covers the kernel, the initial file system and the command line,
	// or covers firmware that checks them against HOSTDATA.
	kernelHashesToken = "KERNEL_HASHES"
	hostDataToken     = "HOSTDATA"
	guestSVNToken     = "GUESTSVN"
	vmplToken         = "VMPL"
	cpuToken          = "AMDCPU"
	amdTCBToken       = "AMDTCB"
)

// Tokens that place requirements on a VM on Azure. They need feature level 13.
const (
	statelessTPMToken = "STATELESS_TPM" // the virtual TPM has no state from the host
	boundReportToken  = "BOUND_REPORT"  // the hardware's report was made for the evidence's report data
)

// machineTokens are the tokens for AMD machines and the PCR tokens for VMs on Azure. They need feature level 8.
var machineTokens = slices.Concat([]string{
	"SNP", "SNPKEY", kernelHashesToken, hostDataToken, guestSVNToken, vmplToken, cpuToken, amdTCBToken,
}, pcrTokens)

// Tokens about collateral and advisories. They need feature level 5.
const (
	evaluationToken = "EVALUATION"
	advisoryToken   = "ADVISORY"
	graceToken      = "GRACE"
)

// Limits on the number of ADVISORY tokens, and on the value of GRACE.
const (
	maxAdvisories = 64
	maxGrace      = 90 // days
)

// maxVMPL is the highest-numbered, and so least privileged, VM privilege level of SEV-SNP.
const maxVMPL = 3

// amdAdvisoryPrefix is the prefix of the names of AMD's security bulletins.
const amdAdvisoryPrefix = "AMD-SB-"

// advisoryPattern matches the names of Intel's advisories and of AMD's bulletins.
var advisoryPattern = lazyregexp.New(`^(INTEL-SA-[0-9]{5}|` + amdAdvisoryPrefix + `[0-9]{4})$`)

// governedToken refers to a governed policy: one that the cluster stores, and that its approvers can change. It cannot be
// combined with other tokens.
const governedToken = "POLICY"

// firmwareOnlyToken accepts a TD or an SEV-SNP guest by its firmware alone, with any kernel. It takes no value.
const firmwareOnlyToken = "FIRMWARE_ONLY_UNSAFE"

// setToken parses the value of one token and stores it. The caller has already refused unknown keys, and repetitions of
// tokens that may occur only once.
func (c *clauses) setToken(key, value string) *ParseError {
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
		return setNumber(&c.guestSVN, key, value, math.MaxUint16)
	case vmplToken:
		return setNumber(&c.vmpl, key, value, maxVMPL)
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
		return setNumber(&c.prod, key, value, math.MaxUint16)
	case "REVOKE":
		return setNumber(&c.revoke, key, value, math.MaxUint16-1) // 65535 would revoke every possible ISVSVN
	case firmwareOnlyToken:
		c.firmwareOnly = true
	case "SEC":
		c.sec = Security(value)
		if c.sec != Secure && c.sec != Stale && c.sec != Insecure {
			return newParseError(key, ErrValue, "use SECURE, STALE or INSECURE in capitals")
		}
	case "EXPIRE":
		p, err := period.Parse(value)
		if err != nil {
			return newParseError(key, ErrValue, "%v", err)
		}
		c.expire = &p
	case evaluationToken:
		n, err := strconv.ParseUint(value, 10, 32)
		if err != nil || n == 0 || strconv.FormatUint(n, 10) != value {
			return newParseError(key, ErrValue, "use a decimal number from 1 on without leading zeros, as Intel numbers its evaluations")
		}
		c.evaluation = new(uint32(n))
	case advisoryToken:
		return c.addAdvisory(value)
	case graceToken:
		p, err := period.Parse(value)
		if err != nil || p.Months > 0 || p.Days > maxGrace {
			return newParseError(key, ErrValue, "use days or weeks, as in P14D, up to P%dD", maxGrace)
		}
		c.grace = p.Days
	default: // one of the tokens in fieldSizes
		raw, perr := parseHex(key, value, fieldSizes[key])
		if perr != nil {
			return perr
		}
		c.fields[key] = raw
	}
	return nil
}

// addAlternative adds the value of a C, S, TD, SNP or SNPKEY token to its sorted list.
func (c *clauses) addAlternative(key, value string) *ParseError {
	var list *[][]byte
	switch key {
	case "C":
		list = &c.codes
	case "S":
		list = &c.signers
	case "TD":
		list = &c.tds
	case "SNP":
		list = &c.snps
	case "SNPKEY":
		list = &c.snpKeys
	}
	raw, perr := parseHex(key, value, measurementSize(key))
	if perr != nil {
		return perr
	}
	if isAllZeros(raw) {
		return newParseError(key, ErrValue, "all zeros is not a valid measurement")
	}
	if containsBytes(*list, raw) {
		return newParseError(key, ErrDuplicate, "the value %s… appears twice; remove one", value[:8])
	}
	*list = append(*list, raw)
	slices.SortFunc(*list, bytes.Compare)
	return nil
}

func (c *clauses) addAdvisory(value string) *ParseError {
	switch {
	case !advisoryPattern.MatchString(value):
		return newParseError(advisoryToken, ErrValue, "write an advisory as Intel and AMD do, as in INTEL-SA-00334 or AMD-SB-3020")
	case slices.Contains(c.advisories, value):
		return newParseError(advisoryToken, ErrDuplicate, "%s appears twice; remove one", value)
	case len(c.advisories) == maxAdvisories:
		return newParseError(advisoryToken, ErrValue, "the limit is %d; update the platforms", maxAdvisories)
	}
	c.advisories = append(c.advisories, value)
	slices.Sort(c.advisories)
	return nil
}

// setNumber parses a decimal number from 0 to limit, without leading zeros, and stores it in dst.
func setNumber(dst **uint16, key, value string, limit uint64) *ParseError {
	n, err := strconv.ParseUint(value, 10, 16)
	if err != nil || n > limit || strconv.FormatUint(n, 10) != value {
		return newParseError(key, ErrValue, "use a decimal number from 0 to %d without leading zeros", limit)
	}
	*dst = new(uint16(n))
	return nil
}

const hintAWSRegisters = "a register with 96 digits is from AWS, but the PCR tokens are for Azure; " +
	"write NITRO:<pcr0> NITRO_PCR1:… NITRO_PCR2:… for an enclave, or NITROTPM:<pcr4> and NITROTPM_PCR<n>:… for an instance"

// parseHex decodes the value of a token, which must be exactly size bytes in hexadecimal.
func parseHex(key, value string, size int) ([]byte, *ParseError) {
	raw, err := hex.DecodeString(value)
	// The PCRs of AWS have 48 bytes, and those of Azure 32. Someone who confuses the two gets a hint of their own.
	if err == nil && len(raw) == 48 && strings.HasPrefix(key, "PCR") {
		return nil, newParseError(key, ErrValue, hintAWSRegisters)
	}
	if err != nil || len(raw) != size {
		return nil, newParseError(key, ErrValue, "use exactly %d hexadecimal digits, in the quote's byte order; got %d characters", 2*size, len(value))
	}
	return raw, nil
}

// canonicalValues returns the canonical values of the tokens with the given key. It returns none for a token that is absent
// or takes no value.
func (c *clauses) canonicalValues(key string) []string {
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
		return formatOptionalNumber(c.guestSVN)
	case vmplToken:
		return formatOptionalNumber(c.vmpl)
	case cpuToken:
		return c.cpus
	case amdTCBToken:
		return c.tcbValues()
	case governedToken:
		if c.governed != nil {
			list = [][]byte{c.governed}
		}
	case "PROD":
		return formatOptionalNumber(c.prod)
	case "REVOKE":
		return formatOptionalNumber(c.revoke)
	case "SEC":
		if c.governed != nil {
			return nil // a policy reference stands alone, so it does not get the default SEC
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
		return []string{period.Period{Days: c.grace}.String()}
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

func formatOptionalNumber(n *uint16) []string {
	if n == nil {
		return nil
	}
	return []string{strconv.FormatUint(uint64(*n), 10)}
}

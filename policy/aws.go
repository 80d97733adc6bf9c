package policy

import (
	"crypto/sha512"
	"encoding/hex"
	"fmt"
	"slices"
	"strings"

	"github.com/claviger/claviger/attest"
)

// awsKind is the language for one kind of AWS's documents. Each kind has its own tokens, because one register means different things in each.
type awsKind struct {
	tee       attest.TEE
	name      string        // for people
	registers []awsRegister // in canonical order; the first one gives the constraint its name
}

type awsRegister struct {
	token    string
	number   int
	optional bool
	hint     string // for a value that differs
}

const (
	hintOtherBoot    = "the instance booted another image; compare with what 'claviger measure' prints for yours"
	hintOtherEnclave = "the enclave runs another image; compare with what 'nitro-cli describe-eif' prints for yours"
)

// An instance's PCR0, PCR1 and PCR7 have no token, because they change with AWS's firmware. An enclave's PCR8 has none, because a signer
// without a version cannot shut out old builds.
var (
	nitroTPM = &awsKind{attest.NitroTPM, "an EC2 instance with NitroTPM", []awsRegister{
		{token: "NITROTPM", number: 4, hint: hintOtherBoot},
		{token: "NITROTPM_PCR2", number: 2, hint: "the firmware ran a UEFI driver; reset the instance's UEFI variables, or launch a new instance"},
		{token: "NITROTPM_PCR8", number: 8, hint: hintOtherBoot},
		{token: "NITROTPM_PCR9", number: 9, hint: hintOtherBoot},
		{token: "NITROTPM_PCR11", number: 11, hint: hintPhase},
		{token: "NITROTPM_PCR12", number: 12, hint: "the kernel got a command line or credentials from outside its image; boot it without them"},
	}}
	nitroEnclave = &awsKind{attest.Nitro, "a Nitro Enclave", []awsRegister{
		{token: "NITRO", number: 0, hint: hintOtherEnclave},
		{token: "NITRO_PCR1", number: 1, hint: hintOtherEnclave},
		{token: "NITRO_PCR2", number: 2, hint: hintOtherEnclave},
		{token: "NITRO_PCR3", number: 3, optional: true, hint: "the parent instance has another IAM role"},
	}}
	awsKinds = []*awsKind{nitroTPM, nitroEnclave}
)

// awsTokens are the tokens of both kinds, in canonical order.
var awsTokens = slices.Concat(nitroTPM.tokens(), nitroEnclave.tokens())

// hintDebugEnclave explains why no constraint names an enclave in debug mode.
const hintDebugEnclave = "an enclave in debug mode reports all-zero PCRs, so its code cannot be identified; start it without --debug-mode and --attach-console"

func (a *awsKind) tokens() (tokens []string) {
	for _, r := range a.registers {
		tokens = append(tokens, r.token)
	}
	return tokens
}

// awsKindOf returns nil for the kinds of other makers.
func awsKindOf(tee attest.TEE) *awsKind {
	for _, kind := range awsKinds {
		if kind.tee == tee {
			return kind
		}
	}
	return nil
}

// awsKind returns the kind whose tokens stand in the constraint, or nil.
func (c *clauses) awsKind() *awsKind {
	for _, kind := range awsKinds {
		if slices.ContainsFunc(kind.registers, func(r awsRegister) bool { return c.fields[r.token] != nil }) {
			return kind
		}
	}
	return nil
}

// AWSKind returns [attest.NitroTPM] or [attest.Nitro] if c is for that kind of evidence. Otherwise it returns "".
func (c Constraint) AWSKind() attest.TEE {
	if parsed, perr := read(c.canonical); perr == nil && parsed.aws != nil {
		return parsed.aws.tee
	}
	return ""
}

// refuseAWSRegister explains a token that looks like one of AWS's registers, and is none. It returns nil for other tokens.
func refuseAWSRegister(key string) *ParseError {
	for _, kind := range awsKinds {
		first := kind.registers[0]
		if strings.HasPrefix(strings.ToUpper(key), first.token+"_PCR") && !slices.Contains(awsTokens, strings.ToUpper(key)) {
			return refuse(key, ErrUnknown, "%s has only the tokens %s; %s: takes its PCR%d", kind.name, strings.Join(kind.tokens(), " "), first.token, first.number)
		}
	}
	return nil
}

// checkAWS demands all registers that name the code. It refuses the tokens of every other kind.
func (c *clauses) checkAWS() *ParseError {
	own := c.aws.tokens()
	for _, key := range canonicalOrder {
		switch {
		case !c.given(key) || slices.Contains(own, key) || key == "SEC" || key == graceToken:
		case key == "EXPIRE" || key == evaluationToken || key == advisoryToken:
			return refuse(key, ErrUnused, "AWS publishes no collateral and no advisories; remove it")
		default:
			return refuse(key, ErrUnused, "this constraint is for %s, and for no other kind; use one constraint for each kind, or a policy", c.aws.name)
		}
	}
	for _, r := range c.aws.registers {
		if !r.optional && c.fields[r.token] == nil {
			return refuse(r.token, ErrMissing, "without PCR%d, the owner of the account could run other code; add %s:<hex>, as 'claviger here' prints it", r.number, r.token)
		}
	}
	unused := func(token string) bool { return empty(c.fields[token], sha512.New384) }
	switch {
	case c.sec == Insecure:
		return refuse("SEC", ErrUnused, "INSECURE accepts only debug enclaves, and those of AWS are always refused; remove it")
	case c.aws == nitroEnclave && zero(c.fields["NITRO"]):
		return refuse("NITRO", ErrValue, hintDebugEnclave)
	case c.aws == nitroTPM && unused("NITROTPM"):
		return refuse("NITROTPM", ErrMissing, "this PCR4 measures no boot loader and no kernel: use an image that boots by UEFI")
	case c.aws == nitroTPM && unused("NITROTPM_PCR9") && unused("NITROTPM_PCR11"):
		return refuse("NITROTPM_PCR9", ErrMissing, "this instance measures no command line, and its owner could boot any: use an image with Linux 6.1 or later, or a unified kernel image")
	}
	return nil
}

// checkAWSEvidence decides if the constraint or the evidence is of AWS. Both must be of the same kind.
func (k *checker) checkAWSEvidence() {
	tee := k.claims.TEE
	switch {
	case k.aws == nil:
		k.otherKinds(string(tee), false)
		k.amdAlternatives(string(tee))
	case k.aws.tee != tee:
		token := k.aws.registers[0].token
		k.alternative(token, k.fields[token], string(tee)+" evidence", hintKind+": it names "+k.aws.name)
	case k.claims.Nitro == nil:
		k.fail("TEE", "what AWS signed", "nothing", "verify the evidence first")
	default:
		k.compareAWSRegisters(k.claims.Nitro.PCRs)
	}
	if k.node && tee == attest.Nitro {
		k.fail("TEE", "an instance with NitroTPM, for a node of the cluster", nitroEnclave.name, "an enclave has no disk: run the node on the instance itself")
	}
	if tee.OnAWS() && k.claims.Debug {
		k.fail("DEBUG", "an enclave in production mode", "an enclave in debug mode", hintDebugEnclave)
	} else {
		k.security()
	}
}

func (k *checker) compareAWSRegisters(pcrs map[int][48]byte) {
	for _, r := range k.aws.registers {
		want := k.fields[r.token]
		switch got, signed := pcrs[r.number]; {
		case want == nil:
		case !signed:
			k.fail(r.token, hex.EncodeToString(want), "no such register", fmt.Sprintf("the document must have PCR%d", r.number))
		case string(got[:]) != string(want):
			k.fail(r.token, hex.EncodeToString(want), hex.EncodeToString(got[:]), r.hint)
		}
	}
}

// constraintText names the code that has these registers. A register that is absent stays absent, so the parser refuses the text.
func (a *awsKind) constraintText(pcrs map[int][]byte) string {
	var tokens []string
	for _, r := range a.registers {
		if value, signed := pcrs[r.number]; signed && !r.optional {
			tokens = append(tokens, fmt.Sprintf("%s:%x", r.token, value))
		}
	}
	return strings.Join(tokens, " ")
}

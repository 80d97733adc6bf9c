package ear

import (
	"encoding/json"
	"fmt"
	"iter"
	"math"
)

// Value is one trustworthiness claim of AR4SI: a number whose range gives its tier (draft-ietf-rats-ar4si-10, section
// 2.3.2). Zero is the same as no claim.
type Value int8

// The values that this verifier asserts, with the meaning that AR4SI gives them (section 2.3.4). Where a value is specific
// to a claim, its comment names that claim.
const (
	NoClaim         Value = 0
	UnknownElements Value = 1 // the evidence contains elements that inhibit evaluation
	CryptoFailed    Value = 99

	Genuine              Value = 2  // hardware
	KnownVulnerabilities Value = 32 // hardware, configuration
	HardwareRefused      Value = 96 // hardware is recognised and contraindicated
	HardwareUnknown      Value = 97 // hardware or firmware is not recognised, but should be

	NoKnownVulnerabilities Value = 3  // configuration
	ElementsUnavailable    Value = 36 // configuration: security-relevant elements cannot be judged
	Unsupportable          Value = 96 // configuration: exposes unacceptable vulnerabilities

	ApprovedAtBoot   Value = 3  // executables: only approved ones were loaded while booting
	Unrecognized     Value = 33 // executables: some are not recognised
	Contraindicating Value = 96 // executables: some are contraindicated

	Opaque  Value = 2  // runtime-opaque: encrypted, inside a TEE
	Visible Value = 96 // runtime-opaque: memory is visible in the host

	// IsolatedByAWS is the runtime-opaque value on AWS: the account's owner cannot read the memory, but AWS itself is
	// trusted. It is a non-standard affirming value, so a relying party that requires Opaque refuses it.
	IsolatedByAWS Value = -3

	// UnderSimulatedRoot replaces every affirming value when the root of trust is simulated. It lies in the range that
	// AR4SI leaves for non-standard affirming values, so a relying party that compares with a standard value refuses it.
	UnderSimulatedRoot Value = -2
)

// Tier returns the tier that v lies in. AR4SI's ranges are nested around zero, so the first one that contains v decides.
func (v Value) Tier() Status {
	switch {
	case v >= -1 && v <= 1:
		return None
	case v >= -32 && v < 32:
		return Affirming
	case v >= -96 && v < 96:
		return Warning
	}
	return Contraindicated
}

// Status is a trustworthiness tier. The zero Status is None, which affirms nothing.
type Status int8

// The tiers, with AR4SI's numbers. JSON uses their names.
const (
	None            Status = 0
	Affirming       Status = 2
	Warning         Status = 32
	Contraindicated Status = 96
)

var statusNames = map[Status]string{None: "none", Affirming: "affirming", Warning: "warning", Contraindicated: "contraindicated"}

// String returns the name that JSON uses.
func (s Status) String() string {
	if name, ok := statusNames[s]; ok {
		return name
	}
	return fmt.Sprintf("status(%d)", int8(s))
}

// MarshalText implements encoding.TextMarshaler. It returns ErrInput for a number that is not a tier.
func (s Status) MarshalText() ([]byte, error) {
	name, ok := statusNames[s]
	if !ok {
		return nil, fmt.Errorf("%w: status %d", ErrInput, int8(s))
	}
	return []byte(name), nil
}

// UnmarshalText reads the name of a tier. For any other text it returns ErrMalformed, and leaves the receiver unchanged.
func (s *Status) UnmarshalText(text []byte) error {
	for status, name := range statusNames {
		if name == string(text) {
			*s = status
			return nil
		}
	}
	return fmt.Errorf("%w: status %.20q", ErrMalformed, text)
}

// Vector is the trustworthiness vector: one value for each of AR4SI's claims. This verifier asserts configuration,
// executables, hardware and runtime-opaque; the others are for reading results of other verifiers.
type Vector struct {
	InstanceIdentity Value
	Configuration    Value
	Executables      Value
	FileSystem       Value
	Hardware         Value
	RuntimeOpaque    Value
	StorageOpaque    Value
	SourcedData      Value
}

// namedFields yields the name of each claim and a pointer to its field, in the order of AR4SI's labels.
func (v *Vector) namedFields() iter.Seq2[string, *Value] {
	return func(yield func(string, *Value) bool) {
		for _, field := range [...]struct {
			name  string
			value *Value
		}{
			{"instance-identity", &v.InstanceIdentity},
			{"configuration", &v.Configuration},
			{"executables", &v.Executables},
			{"file-system", &v.FileSystem},
			{"hardware", &v.Hardware},
			{"runtime-opaque", &v.RuntimeOpaque},
			{"storage-opaque", &v.StorageOpaque},
			{"sourced-data", &v.SourcedData},
		} {
			if !yield(field.name, field.value) {
				return
			}
		}
	}
}

// All yields the name and value of each claim other than NoClaim, in the order of AR4SI's labels.
func (v Vector) All() iter.Seq2[string, Value] {
	return func(yield func(string, Value) bool) {
		for name, value := range v.namedFields() {
			if *value != NoClaim && !yield(name, *value) {
				return
			}
		}
	}
}

// Worst returns the worst tier of all claims, or None if the vector makes no claim. A claim of the tier none counts as no
// claim (section 2.3.2).
func (v Vector) Worst() Status {
	worst := None
	for _, value := range v.All() {
		worst = max(worst, value.Tier())
	}
	return worst
}

// MarshalJSON writes the claims other than NoClaim. AR4SI requires at least one entry, so a vector without claims is
// written with an explicit NoClaim for the hardware.
func (v Vector) MarshalJSON() ([]byte, error) {
	out := map[string]Value{}
	for name, value := range v.All() {
		out[name] = value
	}
	if len(out) == 0 {
		out["hardware"] = NoClaim
	}
	return json.Marshal(out)
}

// UnmarshalJSON reads a vector. It ignores claims that AR4SI does not define, as EAR requires, but only if their tier is
// none or affirming. An unknown claim of a worse tier is an error, so that a warning or contraindication in a claim that
// is defined in the future is not lost.
func (v *Vector) UnmarshalJSON(raw []byte) error {
	var in map[string]int64
	if err := json.Unmarshal(raw, &in); err != nil || len(in) == 0 {
		return fmt.Errorf("%w: trustworthiness vector", ErrMalformed)
	}
	var out Vector
	for name, value := range in {
		if value < math.MinInt8 || value > math.MaxInt8 {
			return fmt.Errorf("%w: trustworthiness claim of %d", ErrMalformed, value)
		}
		known := false
		for fieldName, field := range out.namedFields() {
			if fieldName == name {
				*field = Value(value)
				known = true
			}
		}
		if tier := Value(value).Tier(); !known && tier > Affirming {
			return fmt.Errorf("%w: unknown trustworthiness claim %.40q is of tier %s", ErrMalformed, name, tier)
		}
	}
	*v = out
	return nil
}

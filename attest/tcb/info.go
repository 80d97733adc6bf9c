package tcb

import (
	"bytes"
	"cmp"
	"crypto/ecdsa"
	"fmt"
	"math"
	"slices"
	"strings"
	"time"
)

// TEE identifiers of TCB info documents.
const (
	SGX = "SGX"
	TDX = "TDX"
)

// Info is a verified TCB info document. It gives the status of each TCB level of one platform family. It does not change
// after VerifyInfo.
type Info struct {
	ID               string // SGX or TDX; documents of version 2 have no id and are SGX
	Version          int    // 2 or 3
	IssueDate        time.Time
	NextUpdate       time.Time
	FMSPC            [6]byte
	PCEID            [2]byte
	EvaluationNumber int           // rises with each evaluation of vulnerabilities by Intel
	Levels           []Level       // highest first
	Module           *Module       // TDX only: the module of major version 0
	Modules          []ModuleLevel // TDX only: the modules of higher major versions
}

// Level is one TCB level.
type Level struct {
	SGX        [16]byte // the minimum SVN of each component
	TDX        [16]byte // TDX documents only
	PCESVN     uint16
	Date       time.Time
	Status     Status
	Advisories []string
}

// Module says how a genuine TDX module identifies itself.
type Module struct {
	MRSigner       [48]byte
	Attributes     [8]byte
	AttributesMask [8]byte
}

// ModuleLevel is the identity of the TDX modules of one major version.
type ModuleLevel struct {
	ID string // TDX_ and the major version as two upper-case hexadecimal digits
	Module
	Levels []ISVLevel // highest first
}

// ISVLevel is a TCB level of an enclave or module, which has a single SVN.
type ISVLevel struct {
	ISVSVN     uint16
	Date       time.Time
	Status     Status
	Advisories []string
}

// VerifyInfo verifies the signature by signer over the raw inner object of a TCB info envelope of at most 64 KiB, and then
// decodes that object. It does not check the validity period; see CheckValidity.
func VerifyInfo(envelope []byte, signer *ecdsa.PublicKey) (*Info, error) {
	d := decoders.Get().(*decoder)
	defer d.release()
	v, err := d.verifyEnvelope(envelope, "tcbInfo", signer)
	if err != nil {
		return nil, err
	}
	return parseInfo(v)
}

func parseInfo(v jsonValue) (*Info, error) {
	r := newObjectReader(v, rootPath("tcbInfo"))
	info := &Info{ID: SGX, Version: int(r.readUint("version", 1<<16))}
	switch {
	case r.err != nil:
		return nil, r.err
	case info.Version == 3:
		info.ID = r.readString("id")
	case info.Version != 2:
		return nil, fmt.Errorf("%w: TCB info version %d", ErrUnsupported, info.Version)
	}
	if r.err == nil && info.ID != SGX && info.ID != TDX {
		return nil, fmt.Errorf("%w: TCB info for %q", ErrUnsupported, info.ID)
	}

	info.IssueDate = r.readTime("issueDate")
	info.NextUpdate = r.readTime("nextUpdate")
	r.readHex("fmspc", info.FMSPC[:])
	r.readHex("pceId", info.PCEID[:])
	if tcbType := r.readUint("tcbType", 1<<16); tcbType != 0 {
		return nil, fmt.Errorf("%w: TCB type %d", ErrUnsupported, tcbType)
	}
	info.EvaluationNumber = int(r.readUint("tcbEvaluationDataNumber", math.MaxInt32))
	info.parseModules(&r)

	levels := r.readArray("tcbLevels", maxLevels)
	info.Levels = make([]Level, 0, len(levels))
	for i, member := range levels {
		level, err := parseLevel(member, r.path.element("tcbLevels", i), info.ID, info.Version)
		if err != nil {
			return nil, err
		}
		info.Levels = append(info.Levels, level)
	}
	if r.err != nil {
		return nil, r.err
	}
	if err := info.sortLevels(); err != nil {
		return nil, err
	}
	return info, nil
}

// sortLevels orders the levels as Intel's library does: by SGX components, then PCESVN, then TDX components, highest first.
// It refuses two levels with the same SVNs, because a platform's status would then depend on their order in the document.
func (info *Info) sortLevels() error {
	order := func(a, b Level) int {
		return cmp.Or(bytes.Compare(b.SGX[:], a.SGX[:]), cmp.Compare(b.PCESVN, a.PCESVN), bytes.Compare(b.TDX[:], a.TDX[:]))
	}
	slices.SortStableFunc(info.Levels, order)
	for i := 1; i < len(info.Levels); i++ {
		if order(info.Levels[i-1], info.Levels[i]) == 0 {
			return fmt.Errorf("%w: two TCB levels with the same SVNs", ErrFormat)
		}
	}
	return nil
}

// parseModules decodes the TDX module identities. A TDX document must have them, and an SGX document must not. Errors
// are recorded in r.
func (info *Info) parseModules(r *objectReader) {
	module, hasModule := r.lookup("tdxModule")
	_, hasIdentities := r.lookup("tdxModuleIdentities")
	if info.ID == SGX {
		if info.Version == 3 && (hasModule || hasIdentities) {
			r.recordError("tdxModule", "is in a document for SGX")
		}
		return
	}
	if !hasModule {
		r.recordError("tdxModule", "is missing")
		return
	}
	moduleReader := newObjectReader(module, r.path.member("tdxModule"))
	info.Module = new(parseModule(&moduleReader))
	r.err = cmp.Or(r.err, moduleReader.err)
	if r.err != nil || !hasIdentities {
		return
	}

	for i, member := range r.readArray("tdxModuleIdentities", maxIdentities) {
		identityReader := newObjectReader(member, r.path.element("tdxModuleIdentities", i))
		var m ModuleLevel
		m.ID = strings.ToUpper(identityReader.readString("id")) // Intel's library ignores the case of the id
		m.Module = parseModule(&identityReader)
		m.Levels = parseISVLevels(&identityReader, math.MaxUint8)
		slices.SortStableFunc(m.Levels, func(a, b ISVLevel) int { return cmp.Compare(b.ISVSVN, a.ISVSVN) })
		if info.findModule(m.ID) != nil {
			identityReader.recordError("id", "appears twice")
		}
		r.err = cmp.Or(r.err, identityReader.err)
		if r.err != nil {
			return
		}
		info.Modules = append(info.Modules, m)
	}
}

func (info *Info) findModule(id string) *ModuleLevel {
	for i := range info.Modules {
		if info.Modules[i].ID == id {
			return &info.Modules[i]
		}
	}
	return nil
}

func parseModule(r *objectReader) (m Module) {
	r.readHex("mrsigner", m.MRSigner[:])
	r.readHex("attributes", m.Attributes[:])
	r.readHex("attributesMask", m.AttributesMask[:])
	return m
}

// parseLevel decodes one TCB level of a document with the given id and version.
func parseLevel(v jsonValue, path *jsonPath, id string, version int) (Level, error) {
	r := newObjectReader(v, path)
	var level Level
	level.Date = r.readTime("tcbDate")
	level.Status = parseStatus(&r)
	level.Advisories = r.readOptionalStrings("advisoryIDs", maxAdvisories)
	tcb, _ := r.requireMember("tcb", kindObject)
	tcbReader := newObjectReader(tcb, r.path.member("tcb"))
	if r.err != nil {
		return Level{}, r.err
	}

	level.PCESVN = uint16(tcbReader.readUint("pcesvn", math.MaxUint16))
	if version == 2 {
		for i := range level.SGX {
			key := fmt.Sprintf("sgxtcbcomp%02dsvn", i+1)
			level.SGX[i] = byte(tcbReader.readUint(key, math.MaxUint8))
		}
		return level, tcbReader.err
	}
	parseComponents(&tcbReader, "sgxtcbcomponents", &level.SGX)
	if id == TDX {
		parseComponents(&tcbReader, "tdxtcbcomponents", &level.TDX)
	}
	return level, tcbReader.err
}

// parseComponents decodes an array of 16 components, and stores their SVNs in dst. Errors are recorded in r.
func parseComponents(r *objectReader, key string, dst *[16]byte) {
	members := r.readArray(key, len(dst))
	if r.err == nil && len(members) != len(dst) {
		r.recordError(key, "does not have 16 members")
	}
	for i, m := range members {
		svn, _ := m.lookup("svn")
		n, ok := svn.asUint(math.MaxUint8)
		if !ok {
			r.recordError(fmt.Sprintf("%s[%d].svn", key, i), "is not an integer from 0 to 255")
			return
		}
		dst[i] = byte(n)
	}
}

// parseISVLevels decodes the levels of an enclave or module, in the order of the document. Errors are recorded in r.
func parseISVLevels(r *objectReader, maxSVN uint64) (levels []ISVLevel) {
	list := r.readArray("tcbLevels", maxLevels)
	levels = make([]ISVLevel, 0, len(list))
	for i, m := range list {
		levelReader := newObjectReader(m, r.path.element("tcbLevels", i))
		var level ISVLevel
		level.Date = levelReader.readTime("tcbDate")
		level.Status = parseStatus(&levelReader)
		level.Advisories = levelReader.readOptionalStrings("advisoryIDs", maxAdvisories)
		tcb, _ := levelReader.requireMember("tcb", kindObject)
		tcbReader := newObjectReader(tcb, levelReader.path.member("tcb"))
		level.ISVSVN = uint16(tcbReader.readUint("isvsvn", maxSVN))

		r.err = cmp.Or(r.err, levelReader.err, tcbReader.err)
		if r.err != nil {
			return nil
		}
		levels = append(levels, level)
	}
	return levels
}

// parseStatus reads a status. It accepts any word of 1 to 64 letters, because Intel may add statuses. Evaluate decides
// what an unknown one means.
func parseStatus(r *objectReader) Status {
	s := r.readString("tcbStatus")
	onlyLetters := strings.Trim(s, "ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz") == ""
	if !onlyLetters || len(s) == 0 || len(s) > 64 {
		r.recordError("tcbStatus", "is not one word")
	}
	return Status(s)
}

// CheckValidity checks that now lies between IssueDate and NextUpdate plus grace, both ends included.
func (info *Info) CheckValidity(now time.Time, grace time.Duration) error {
	return checkValidity("TCB info", info.IssueDate, info.NextUpdate.Add(grace), now)
}

func checkValidity(what string, from, to, now time.Time) error {
	switch {
	case now.Before(from):
		return fmt.Errorf("%w: %s is issued at %s, the time is %s",
			ErrEarly, what, from.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	case now.After(to):
		return fmt.Errorf("%w: %s expired at %s, the time is %s",
			ErrValidity, what, to.Format(time.RFC3339), now.UTC().Format(time.RFC3339))
	}
	return nil
}

package tcb

import (
	"crypto/ecdsa"
	"fmt"
	"math"
	"time"
)

// Identifiers of QE identity documents.
const (
	QE   = "QE"    // the quoting enclave of SGX
	TDQE = "TD_QE" // the quoting enclave of TDX
)

// Identity is a verified QE identity document. It describes a genuine quoting enclave, and gives the status of each of its
// SVNs. It does not change after VerifyIdentity.
type Identity struct {
	ID               string // QE or TDQE
	Version          int    // 2
	IssueDate        time.Time
	NextUpdate       time.Time
	EvaluationNumber int
	MiscSelect       [4]byte // in the byte order of a report
	MiscSelectMask   [4]byte
	Attributes       [16]byte
	AttributesMask   [16]byte
	MRSigner         [32]byte
	ISVProdID        uint16
	Levels           []ISVLevel // in the order of the document
}

// EnclaveReport holds the fields of a QE report that an Identity is compared with.
type EnclaveReport struct {
	MiscSelect [4]byte // in the byte order of a report
	Attributes [16]byte
	MRSigner   [32]byte
	ISVProdID  uint16
	ISVSVN     uint16
}

// VerifyIdentity verifies the signature by signer over the raw inner object of a QE identity envelope of at most 64 KiB,
// and then decodes that object. It does not check the validity period; see CheckValidity.
func VerifyIdentity(envelope []byte, signer *ecdsa.PublicKey) (*Identity, error) {
	d := decoders.Get().(*decoder)
	defer d.release()
	v, err := d.verifyEnvelope(envelope, "enclaveIdentity", signer)
	if err != nil {
		return nil, err
	}
	return parseIdentity(v)
}

func parseIdentity(v jsonValue) (*Identity, error) {
	r := newObjectReader(v, rootPath("enclaveIdentity"))
	id := new(Identity)
	id.ID = r.readString("id")
	id.Version = int(r.readUint("version", 1<<16))
	supported := id.Version == 2 && (id.ID == QE || id.ID == TDQE)
	if r.err == nil && !supported {
		return nil, fmt.Errorf("%w: enclave identity version %d of %q", ErrUnsupported, id.Version, id.ID)
	}

	id.IssueDate = r.readTime("issueDate")
	id.NextUpdate = r.readTime("nextUpdate")
	id.EvaluationNumber = int(r.readUint("tcbEvaluationDataNumber", math.MaxInt32))
	r.readHex("miscselect", id.MiscSelect[:])
	r.readHex("miscselectMask", id.MiscSelectMask[:])
	r.readHex("attributes", id.Attributes[:])
	r.readHex("attributesMask", id.AttributesMask[:])
	r.readHex("mrsigner", id.MRSigner[:])
	id.ISVProdID = uint16(r.readUint("isvprodid", math.MaxUint16))
	id.Levels = parseISVLevels(&r, math.MaxUint16)
	if r.err != nil {
		return nil, r.err
	}
	return id, nil
}

// CheckValidity checks that now lies between IssueDate and NextUpdate plus grace, both ends included.
func (id *Identity) CheckValidity(now time.Time, grace time.Duration) error {
	return checkValidity("QE identity", id.IssueDate, id.NextUpdate.Add(grace), now)
}

// Check verifies that the report comes from the enclave that the identity describes. It compares MISCSELECT and ATTRIBUTES
// under their masks, MRSIGNER and ISVPRODID. Evaluate checks the enclave's SVN.
func (id *Identity) Check(r EnclaveReport) error {
	switch {
	case !equalUnderMask(r.MiscSelect[:], id.MiscSelectMask[:], id.MiscSelect[:]):
		return fmt.Errorf("%w: MISCSELECT is %x", ErrQE, r.MiscSelect)
	case !equalUnderMask(r.Attributes[:], id.AttributesMask[:], id.Attributes[:]):
		return fmt.Errorf("%w: ATTRIBUTES are %x", ErrQE, r.Attributes)
	case r.MRSigner != id.MRSigner:
		return fmt.Errorf("%w: MRSIGNER is %x", ErrQE, r.MRSigner)
	case r.ISVProdID != id.ISVProdID:
		return fmt.Errorf("%w: ISVPRODID is %d", ErrQE, r.ISVProdID)
	}
	return nil
}

// equalUnderMask reports whether got&mask == want, byte by byte. All three must have the same length.
func equalUnderMask(got, mask, want []byte) bool {
	for i := range got {
		if got[i]&mask[i] != want[i] {
			return false
		}
	}
	return true
}

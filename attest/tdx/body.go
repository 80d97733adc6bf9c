package tdx

// Sizes in bytes of the TD report bodies.
const (
	// BodySize10 is the size of the TDX 1.0 body.
	BodySize10 = 584
	// BodySize15 is the size of the TDX 1.5 body: the 1.0 body, TEE_TCB_SVN_2 and MRSERVICETD.
	BodySize15 = BodySize10 + 16 + 48
	// BodySize15Ex is the size of the extended TDX 1.5 body: the 1.5 body, and then the fields of Body15Ex in their order.
	BodySize15Ex = BodySize15 + 1 + 32 + 48 + 48 + 8 + 16 + 16 + 12 + 48 + 8
)

// tdAttributeDebug is TDATTRIBUTES bit 0, the only defined bit of the "TD under debug" group.
const tdAttributeDebug = 1

// Header is the 48-byte quote header.
type Header struct {
	Version            uint16
	AttestationKeyType uint16
	TEEType            uint32
	QESVN              uint16
	PCESVN             uint16
	QEVendorID         [16]byte
	UserData           [20]byte
}

// Body is the TD report body: the fields of TDX 1.0, which every body starts with.
type Body struct {
	TEETCBSVN      [16]byte // [0] is the module's SVN, [1] its major version, and [2:] the other TDX components
	MRSEAM         [48]byte // measurement of the TDX module
	MRSignerSEAM   [48]byte // zero for a module signed by Intel
	SEAMAttributes [8]byte
	TDAttributes   [8]byte
	XFAM           [8]byte
	MRTD           [48]byte
	MRConfigID     [48]byte
	MROwner        [48]byte
	MROwnerConfig  [48]byte
	RTMR           [4][48]byte
	ReportData     [64]byte
}

// Body15 holds what a TDX 1.5 body adds.
type Body15 struct {
	TEETCBSVN2  [16]byte // the current TCB; Body.TEETCBSVN is the TCB at the TD's launch
	MRServiceTD [48]byte // hash of the service TDs bound to this TD, zero for none
}

// Body15Ex holds what the extended TDX 1.5 body adds: the identity of the TD's instance and the history of its migrations.
// Field names follow sgx_report2_body_v1_5_ex_t of Intel's quote library.
type Body15Ex struct {
	VMID                    byte     // of the requesting component; 0 for a TD that is not partitioned
	TDID                    [32]byte // random at launch, unchanged by migration and module update; zero if the host disables it
	DeviceInfo              [48]byte // hash of the device information
	InitServiceTDHash       [48]byte // at the TD's creation
	InitServiceTDAttributes [8]byte
	InitCPUSVN              [16]byte // TCB of the platform that the TD was created on
	InitTEETCBSVN           [16]byte
	InitTEEFMSPC            [12]byte
	ServiceTDHash           [48]byte // the current value
	ServiceTDAttributes     [8]byte
}

// byteFields returns the fields after VMID in the order of their encoding.
func (e *Body15Ex) byteFields() [][]byte {
	return [][]byte{
		e.TDID[:], e.DeviceInfo[:], e.InitServiceTDHash[:], e.InitServiceTDAttributes[:], e.InitCPUSVN[:], e.InitTEETCBSVN[:],
		e.InitTEEFMSPC[:], e.ServiceTDHash[:], e.ServiceTDAttributes[:],
	}
}

// Append appends the BodySize10 bytes of the body to b.
func (body *Body) Append(b []byte) []byte {
	b = append(b, body.TEETCBSVN[:]...)
	b = append(b, body.MRSEAM[:]...)
	b = append(b, body.MRSignerSEAM[:]...)
	b = append(b, body.SEAMAttributes[:]...)
	b = append(b, body.TDAttributes[:]...)
	b = append(b, body.XFAM[:]...)
	b = append(b, body.MRTD[:]...)
	b = append(b, body.MRConfigID[:]...)
	b = append(b, body.MROwner[:]...)
	b = append(b, body.MROwnerConfig[:]...)
	for i := range body.RTMR {
		b = append(b, body.RTMR[i][:]...)
	}
	return append(b, body.ReportData[:]...)
}

// Debug reports whether the TD runs in debug mode. The host can then read the TD's memory, including any key that is
// released to it.
func (body *Body) Debug() bool { return body.TDAttributes[0]&tdAttributeDebug != 0 }

// parseBody decodes the first BodySize10 bytes of raw, which the caller has checked to be there.
func parseBody(raw []byte) (b Body) {
	for _, field := range [][]byte{
		b.TEETCBSVN[:], b.MRSEAM[:], b.MRSignerSEAM[:], b.SEAMAttributes[:], b.TDAttributes[:], b.XFAM[:],
		b.MRTD[:], b.MRConfigID[:], b.MROwner[:], b.MROwnerConfig[:],
		b.RTMR[0][:], b.RTMR[1][:], b.RTMR[2][:], b.RTMR[3][:], b.ReportData[:],
	} {
		n := copy(field, raw)
		raw = raw[n:]
	}
	return b
}

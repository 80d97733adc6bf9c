//go:build linux && amd64

package ego

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"errors"
	"fmt"

	"golang.org/x/sys/unix"

	"github.com/claviger/claviger/attest/ratls"
	"github.com/claviger/claviger/enclave"
	"github.com/claviger/claviger/enclave/sim"
	"github.com/claviger/claviger/internal/oereport"
	"github.com/claviger/claviger/internal/testing/egotest"
)

// The system calls that EGo adds, as in its enclave/ert.go and edgelessrt's src/ertlibc/syscall.cpp. The emulator refuses those that
// verify local reports (1002) and derive seal keys by policy (1005). The product has its own verifier, so only apps that use EGo's
// library call sysVerify.
const (
	sysRemoteReport = 1000
	sysFreeReport   = 1001
	sysSealKey      = 1003
	sysFreeSealKey  = 1004
	sysResultText   = 1006
	sysVerify       = 1007
	sysFreeClaims   = 1008
	sysLocalReport  = 1009
)

// Result codes of Open Enclave (openenclave, include/openenclave/bits/result.h). A call returns them as its value, and not as errno.
const (
	resultInvalidParameter = 3
	resultVerifyFailed     = 8
	resultUnsupported      = 16
	resultPlatformError    = 21
)

var resultTexts = map[uint64]string{
	resultInvalidParameter: "OE_INVALID_PARAMETER", resultVerifyFailed: "OE_VERIFY_FAILED", resultUnsupported: "OE_UNSUPPORTED", resultPlatformError: "OE_PLATFORM_ERROR",
}

// returnBuffer copies b into the runtime's heap, and stores its address and its size at the two given addresses in the guest.
func (g *guest) returnBuffer(b []byte, address, size uint64) answer {
	at, err := g.memory.allocateBlock(b)
	if err == nil {
		err = g.memory.writeWord(address, at)
	}
	if err == nil {
		err = g.memory.writeWord(size, uint64(len(b)))
	}
	if err != nil {
		g.killWithFault(err)
	}
	return answer{}
}

func (g *guest) freeBuffer(a arguments) answer {
	g.memory.freeBlock(a[0])
	return answer{}
}

func (g *guest) resultText(a arguments) answer {
	at, err := g.memory.allocateBlock([]byte(resultTexts[a[0]] + "\x00")) // never freed, as EGo's are constants
	if err != nil {
		g.killWithFault(err)
	}
	return answer{value: int64(at)}
}

// remoteReport takes report data and its size, two arguments for options, and where to put the report and its size.
func (g *guest) remoteReport(a arguments) answer {
	if g.host.enclave == nil {
		return answer{value: resultUnsupported}
	}
	if a[1] > enclave.ReportDataSize {
		return answer{value: resultInvalidParameter}
	}
	data, err := g.memory.readBytes(a[0], int(a[1]))
	if err != nil {
		return answer{errno: unix.EFAULT}
	}
	report, err := egotest.On(g.host.enclave).RemoteReport(data)
	if err != nil {
		return answer{value: resultPlatformError}
	}
	return g.returnBuffer(report, a[4], a[5])
}

// verifyEvidence takes a report and its size, and where to put the claims and their number. The product's verifier stands in for Open
// Enclave's, under the simulated Intel root. The TCB info is left out, because EGo reads only advisories from it.
func (g *guest) verifyEvidence(a arguments) answer {
	if g.host.enclave == nil {
		return answer{value: resultUnsupported}
	}
	report, err := g.memory.readBytes(a[0], int(min(a[1], ratls.MaxOEReport)))
	if err != nil {
		return answer{errno: unix.EFAULT}
	}
	r, err := egotest.On(g.host.enclave).VerifyRemoteReport(report)
	if err != nil || r.Debug {
		return answer{value: resultVerifyFailed}
	}
	const remote = 2
	values := []struct {
		name  string
		value []byte
	}{
		{"attributes", []byte{remote, 0, 0, 0}}, {"unique_id", r.UniqueID}, {"signer_id", r.SignerID},
		{"security_version", binary.LittleEndian.AppendUint32(nil, uint32(r.SecurityVersion))}, {"sgx_report_data", r.Data},
		{"product_id", r.ProductID}, {"tcb_status", make([]byte, 4)}, // up to date
	}
	// The result is an array of oe_claim_t (name, value, size), followed by the data that it points to.
	const claimSize = 24
	at, err := g.memory.allocateBlock(make([]byte, blockSize))
	if err != nil {
		g.killWithFault(err)
		return answer{}
	}
	var table, texts []byte
	put := func(b []byte) uint64 {
		where := at + uint64(claimSize*len(values)+len(texts))
		texts = append(texts, b...)
		return where
	}
	for _, v := range values {
		table = binary.LittleEndian.AppendUint64(table, put([]byte(v.name+"\x00")))
		table = binary.LittleEndian.AppendUint64(table, put(v.value))
		table = binary.LittleEndian.AppendUint64(table, uint64(len(v.value)))
	}
	if err := errors.Join(g.memory.writeBytes(at, append(table, texts...)), g.memory.writeWord(a[2], at), g.memory.writeWord(a[3], uint64(len(values)))); err != nil {
		g.killWithFault(err)
	}
	return answer{}
}

// localReport returns the processor's report on the enclave. On hardware that needs no slow quote, so the body comes from a simulated
// machine without a delay.
func (g *guest) localReport(a arguments) answer {
	if g.host.enclave == nil {
		return answer{value: resultUnsupported}
	}
	const size, local, quoteHeader, body = 432, 1, 48, 384
	quote, err := quoteWithoutDelay(g.host.enclave.Image())
	if err != nil {
		return answer{value: resultPlatformError}
	}
	report := make([]byte, size)
	copy(report, quote[quoteHeader:][:body])
	header := oereport.Append(nil, report)
	binary.LittleEndian.PutUint32(header[4:], local)
	return g.returnBuffer(header, a[4], a[5])
}

func quoteWithoutDelay(image sim.Image) ([]byte, error) {
	m, err := sim.NewWorld([32]byte{1}, nil).Machine("any")
	if err != nil {
		return nil, err
	}
	e, err := m.Launch(image)
	if err != nil {
		return nil, err
	}
	return e.Quote(context.Background(), [enclave.ReportDataSize]byte{})
}

// sealKey takes the processor's key request and its size, and where to put the key and its size. In EGo's simulation mode all
// keys are zero.
func (g *guest) sealKey(a arguments) answer {
	const requestSize, keySize, byMeasurement = 512, 16, 1
	if g.host.enclave == nil {
		return g.returnBuffer(make([]byte, keySize), a[2], a[3])
	}
	request, err := g.memory.readBytes(a[0], int(min(a[1], requestSize)))
	if err != nil {
		return answer{errno: unix.EFAULT}
	}
	if len(request) != requestSize || binary.LittleEndian.Uint16(request[2:]) != byMeasurement {
		return answer{value: resultInvalidParameter}
	}
	hash := sha256.Sum256(request)
	key, err := g.host.enclave.SealingKey(context.Background(), fmt.Sprintf("egetkey/%s", hex.EncodeToString(hash[:])))
	if err != nil {
		return answer{value: resultPlatformError}
	}
	return g.returnBuffer(key.Reveal()[:keySize], a[2], a[3])
}

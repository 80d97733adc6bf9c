package startcheck

import (
	"crypto/tls"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"runtime"
	"slices"
	"sync"

	"golang.org/x/sys/cpu"
)

// ErrSoftwareAES means that Go would compute AES or GCM with lookup tables.
var ErrSoftwareAES = errors.New("the processor has no AES instructions that Go can use, so keys could leak to the host through its caches: " +
	"choose a CPU model with AES-NI, PCLMULQDQ, SSSE3 and SSE4.1")

// checkProcessor checks the features that Go needs for constant-time AES. The host chooses a VM's CPU model, and answers an enclave's CPUID.
func checkProcessor() error {
	if runtime.GOARCH != "amd64" {
		return nil
	}
	hasFeatures := cpu.X86.HasAES && cpu.X86.HasPCLMULQDQ && cpu.X86.HasSSE41 && cpu.X86.HasSSSE3
	if !hasFeatures || !standardLibraryPrefersAES() {
		return ErrSoftwareAES
	}
	return nil
}

// standardLibraryPrefersAES reports whether the standard library has seen these features too. It executes CPUID separately from package
// cpu, and Gramine asks the host each time, so the answers can differ. The library shows its result only in the order of its cipher
// suites: it offers ChaCha20 first if it lacks hardware support for AES-GCM.
func standardLibraryPrefersAES() bool {
	suites := offeredCipherSuites()
	aes := slices.Index(suites, tls.TLS_AES_128_GCM_SHA256)
	return aes >= 0 && !slices.Contains(suites[:aes], tls.TLS_CHACHA20_POLY1305_SHA256)
}

// offeredCipherSuites returns the cipher suites of a TLS 1.3 ClientHello (RFC 8446, section 4.1.2), which never leaves the process's
// memory. It does not use tls.Server, which would add a server's whole handshake to programs that are only clients.
func offeredCipherSuites() (suites []uint16) {
	clientEnd, serverEnd := net.Pipe()
	client := tls.Client(clientEnd, &tls.Config{ServerName: "startcheck.invalid", MinVersion: tls.VersionTLS13})
	var handshake sync.WaitGroup
	handshake.Go(func() {
		_ = client.Handshake() // it fails when the other end is closed
		_ = clientEnd.Close()
	})
	defer handshake.Wait()
	defer serverEnd.Close()

	const sessionIDAt = 5 + 4 + 2 + 32 // after the record's header, the message's header, the version and the random value
	var start [sessionIDAt + 1]byte
	if _, err := io.ReadFull(serverEnd, start[:]); err != nil {
		return nil
	}
	sessionIDAndSize := make([]byte, int(start[sessionIDAt])+2)
	if _, err := io.ReadFull(serverEnd, sessionIDAndSize); err != nil {
		return nil
	}
	suites = make([]uint16, binary.BigEndian.Uint16(sessionIDAndSize[start[sessionIDAt]:])/2)
	if err := binary.Read(serverEnd, binary.BigEndian, suites); err != nil {
		return nil
	}
	return suites
}

// Package pcsserver is not part of the supported API, and can change in any release.
//
// It serves a simulated PKI over HTTP. It imitates version 4 of Intel's provisioning certification service
// (PCS), or Intel's caching service (PCCS), and can inject faults. It is only for simulators, tests and demonstrations,
// because anyone with the seed of the simulated root can forge evidence under it.
//
//	server, err := pcsserver.New(pcsserver.Config{PKI: pki})
//	server.Inject(pcsserver.TCBInfo, 2, pcsserver.Status(503))  // the next two requests for TCB info fail
//	http.Serve(listener, server)
//
// It answers GET on
//
//	/sgx/certification/v4/tcb?fmspc=&update=&tcbEvaluationDataNumber=     and the same under /tdx
//	/sgx/certification/v4/qe/identity?update=&tcbEvaluationDataNumber=    and the same under /tdx
//	/sgx/certification/v4/pckcrl?ca=&encoding=
//	/sgx/certification/v4/rootcacrl                                       PCCS only: hex of the root's list
//	/IntelSGXRootCA.der                                                   the root's list, as at its distribution point
//
// Issuer chains are sent percent-encoded in headers. As a PCCS, the server differs in two ways. It sends the TCB info's chain
// as SGX-TCB-Info-Issuer-Chain, as older versions of PCCS do, and it sends revocation lists as hex by default.
//
// Sources: Intel SGX and TDX Provisioning Certification Service API, version 4; Intel's documentation of the PCCS API.
package pcsserver

// Package enclave declares what a Claviger program needs from the trusted execution environment that it runs in: a quote
// over 64 bytes that the program chooses, and a sealing key.
//
// The implementations are in sub-packages, and a program links those that it needs:
//
//   - ego: Intel SGX through EGo's runtime (build tag "ego", needs cgo);
//   - tdxguest: Intel TDX through the kernel's configfs-tsm interface;
//   - snpguest: AMD SEV-SNP;
//   - azurevm: confidential VMs on Azure;
//   - awsnitro: AWS Nitro Enclaves, and EC2 instances with NitroTPM;
//   - sim: simulated machines and images under a simulated root of trust. The production daemons never link it.
//
// This package holds no secrets itself. Keys are handles of package secret.
package enclave

// Package guest provides a cluster's keys to unmodified programs in a confidential VM. [DiskCommand] opens an encrypted disk,
// [RunCommand] starts a program with keys as files, [CredentialsCommand] serves keys to systemd, and [AgentCommand] runs the agent.
// [RunKeyCommand] manages the versions of programs' keys.
//
// A real guest and the simulator differ only in their [Source] of evidence. [Hardware] is the source for real guests.
package guest

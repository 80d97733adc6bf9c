// Package simsite runs the whole system on the simulator, inside one process: a cluster of key nodes on separate simulated
// machines, a function host, and apps. 'claviger demo' walks through it step by step, and fails if a step does not give
// the expected result. 'claviger dev' starts it and keeps it running.
//
// All parts communicate over loopback TCP, through the same packages as the daemons. Only the machines, the root of trust
// and the operators' key are simulated.
package simsite

// Package starttest tests that every kind of process outlasts an outage of each service that its start needs, and says which one it is
// waiting for. It also counts the quotes and connections of a start, and checks what running workloads say about their cluster.
// The processes run their code for real hardware, on fake VMs.
package starttest

// Package workloadtest lets a test act as a workload, which presents simulated evidence and requests keys.
package workloadtest

// Package benchtest has the measurements and statistics that the benchmarks of several suites use.
package benchtest

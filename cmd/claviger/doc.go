// Command claviger is the command-line tool for operators, relying parties and developers. It verifies quotes offline,
// shows collateral, requests keys from a cluster on behalf of simulated enclaves, deploys and calls functions, and runs
// the whole system on the simulator. It never holds a production key, because it derives keys only on the simulator.
package main

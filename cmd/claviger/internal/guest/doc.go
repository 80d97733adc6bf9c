// Package guest runs 'claviger disk', 'run', 'credentials', 'run-key' and 'agent' as a simulated confidential VM. In a real
// guest, it hands these commands over to the claviger-guest binary.
package guest

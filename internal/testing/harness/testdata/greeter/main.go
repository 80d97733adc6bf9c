// Greeter is a small program for the tests of builds.
package main

var greeting = "hello"

func main() { print(greeting) }

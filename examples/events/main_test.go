package main

func Example() {
	main()
	// Output:
	// ring phone through push.example.net
	// why: message stored offline
}

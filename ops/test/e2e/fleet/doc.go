// Package fleet tests scale, overload and the cost of an idle cluster.
//
// The scenarios, whose names begin with TestFleet, run the load of `mortise bench fleet` against local clusters. They
// check P11 and P12, and need the whole machine. The suite fleet-long runs all of them in about an hour. The suite
// fleet runs the sample with -short, which also limits the length of each load and the number of locks.
//
// # Criteria
//
// Unless its comment says otherwise, a scenario must lose no lock: no client reports a loss, the leaders count exactly
// the long-lived locks, and no healthy client's registration expires. Package machine decides whether other processes
// have caused a loss. The output says how many losses the clients' deadlines caused, and how many the servers'
// expiries. Its counts of opened connections include those of other programs on the machine.
//
// # Sizes
//
// The comments give the full sizes. With fewer cores than fullSizeCores returns, the clients, locks and rates shrink in
// proportion, and the output states the size. That rule is extrapolated from a machine with two cores. The flag -full
// selects the full size on any machine, and -scale any fraction of it. A scenario can then lose locks, because the
// servers lack the CPU that docs/operate/sizing.md asks for.
//
// These values of RUN and ARGS for `make test-system` show the other flags:
//
//	RUN=TestFleetThreeNodes/ClientKilled ARGS='-duration 1m -full'  # shorter, with the whole fleet
//	RUN=TestFleetThreeNodes/Idle ARGS='-locks 60000'                # skip most of the fill
//	RUN=TestFleetManySessions ARGS='-ttl 40s'                       # a quarter of the renewals
//	RUN=TestFleetManySessions ARGS='-connections 10000'             # one client for each session
//	RUN=TestFleetManySessions ARGS='-scale 0.5 -load-cpus 1'        # under `taskset -c 0`, a core for each side
//	RUN=TestFleetStall/AllNodes ARGS='-node-cores 0.15'             # smaller nodes, with fewer clients
//	RUN=TestFleetStall/AllNodes ARGS='-pause 5s -lost-under 1'      # a longer pause, which must cost under 1%
//	RUN=TestFleetOverload ARGS='-sustainable 5000'                  # skip the search for the rate
//	RUN=TestFleetFiveNodes ARGS="-profiles $PWD/.cache/profiles"    # profiles of all processes, and node logs
package fleet

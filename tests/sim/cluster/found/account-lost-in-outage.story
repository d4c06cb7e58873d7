# After an outage of the ACME server, a lost account got the backoff of a fourth failed validation.
seed 144657977114
cluster 1 2 route outage secret
wait 3
route acme forgets
route acme fails 40

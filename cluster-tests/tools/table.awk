# Translates tests.txt into nextest's filtersets: awk -v complete=0|1 -f table.awk LIST tests.txt
# LIST has a line "BINARY TEST" for each test of the build. With complete=0, the build may lack binaries of the table.
# Prints a line "COLUMN VALUE FILTERSET" for each value of each row, in the order of the table.

function reject(reason) {
  printf "%s:%d: %s\n", FILENAME, FNR, reason >"/dev/stderr"
  status = 1
}

function matches_a_test(pattern,    i) {
  gsub(/\*/, ".*", pattern)
  for (i = 1; i <= count[binary]; i++)
    if (tests[binary, i] ~ "^" pattern "$") return 1
  return 0
}

NR == FNR { tests[$1, ++count[$1]] = $2; next }

/^(#|$)/ { next }

/^\[.*\]$/ {
  binary = substr($0, 2, length($0) - 2)
  if (complete && !count[binary]) reject("there is no test binary " binary)
  next
}

NF != 4 { reject("expected a tier, a weight, needs and a pattern"); next }

count[binary] {
  # A test that was renamed would otherwise lose its row unnoticed.
  if (!matches_a_test($4)) reject("no test of " binary " matches " $4)

  filterset = "(binary_id(=" binary ") & test(#" $4 "))"
  if ($1 != "-") print "tier", $1, filterset
  if ($2 != "-") print "weight", $2, filterset
  if ($3 != "-") for (i = split($3, needs, ","); i > 0; i--) print "need", needs[i], filterset
}

END { exit status }

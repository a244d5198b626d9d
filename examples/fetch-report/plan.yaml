# Builds a report from three parallel requests, one of which fails at first:
#
#   examples/fetch-report/run.sh            starts the server, runs the plan, stops the server
#
# Or start `python3 examples/fetch-report/server.py` in another terminal and run:
#
#   standfast run examples/fetch-report/plan.yaml --allow-private-addresses
#
# Without that flag, `http` steps can only reach public addresses.

kind: fetch-report
goal: A report of the shop's day, from three services

input: { base_url: "http://127.0.0.1:8099" }

steps:
  # These three steps are independent, so they run in parallel.
  - id: orders
    uses: http
    with: { url: "${{ input.base_url }}/orders" }
    timeout: { attempt: 10s }
    retry: &patient { max_attempts: 5, backoff: 200ms, factor: 2, max_backoff: 5s }

  - id: visits
    uses: http
    with: { url: "${{ input.base_url }}/visits" }
    timeout: { attempt: 10s }
    retry: *patient

  # Returns 503 twice. The first response has `Retry-After`, which applies if it is longer than the
  # backoff. A 404 would fail the step without a retry.
  - id: stock
    uses: http
    with: { url: "${{ input.base_url }}/stock" }
    timeout: { attempt: 10s }
    retry: *patient

  # Waits for all three requests. Templates can read the fields of their JSON bodies.
  - id: report
    needs: [orders, visits, stock]
    uses: exec
    with:
      command: [tee, REPORT.md]
      stdin: |
        # The shop's day

        - orders: ${{ steps.orders.output.body.paid }} paid
        - visits: ${{ steps.visits.output.body.today }}
        - stock: ${{ size(steps.stock.output.body.items) }} items; soon out of stock:
          ${{ steps.stock.output.body.items.filter(i, i.left < 10).map(i, i.name).join(", ") }}
    artifact: REPORT.md
    checkpoint: reported

artifacts: [report/REPORT.md]
complete_when: artifacts["report/REPORT.md"].bytes > 0

# A refund that needs two approvals and is never paid twice. Start the mock payment service in
# another terminal:
#
#   python3 examples/refund/payments.py
#   standfast run examples/refund/plan.yaml --allow-private-addresses
#
# examples/README.md shows how to approve it, change the amount and resolve a lost response.

kind: refund
goal: Refund a customer after two approvals

input: { base_url: "http://127.0.0.1:8098", order: "4711", customer: ana@shop.example, cents: 1200 }

approvers: [group:finance]

steps:
  - id: order
    uses: http
    with: { url: "${{ input.base_url }}/orders/${{ input.order }}" }
    timeout: { attempt: 10s }

  # Waits for two approvals of this exact request. `http` sends the effect's key as Idempotency-Key.
  # If the response is lost, an operator decides whether the refund happened.
  - id: refund
    needs: [order]
    uses: http
    with:
      method: POST
      url: "${{ input.base_url }}/refunds"
      body: { order: "${{ input.order }}", cents: "${{ input.cents }}" }
    timeout: { attempt: 10s }
    effect: { class: irreversible, target: a customer's account, says: Pay back a customer }
    approval:
      quorum: 2
      remind: 4h
      expires: 24h
      on_expiry: { escalate: user:boss }
      scope: "${{ input.cents }} cents to ${{ input.customer }}, once"
      evidence: ["order ${{ input.order }}: ${{ steps.order.output.body.paid_cents }} cents paid"]
      uncertain: whether the goods were returned
      consequences: { money: the amount above, data: none, reputation: none }

  - id: letter
    needs: [refund]
    uses: exec
    with:
      command: [tee, LETTER.txt]
      stdin: |
        Dear customer, we have paid back ${{ string(steps.refund.output.body.cents) }} cents
        for your order ${{ input.order }}. Reference: ${{ steps.refund.output.body.id }}
    artifact: LETTER.txt

complete_when: steps.refund.status == "succeeded"

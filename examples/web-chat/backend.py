"""Serves the page, and gives each customer a token for their own conversation."""

import os
from pathlib import Path
from typing import Annotated

from agent import support
from fastapi import Depends, FastAPI, HTTPException
from fastapi.staticfiles import StaticFiles

from standfast import acting_for

CUSTOMERS = {"acme": "u-17", "globex": "u-17"}
TOKEN_LIFETIME = os.environ.get("TOKEN_LIFETIME", "15m")

api = FastAPI()


def signed_in_user(tenant: str) -> str:
    """Signs everyone in as the tenant's one customer. Replace this with your session check."""
    if tenant not in CUSTOMERS:
        raise HTTPException(401)
    return CUSTOMERS[tenant]


@api.post("/api/{tenant}/token")
def token(tenant: str, user: Annotated[str, Depends(signed_in_user)]) -> dict[str, str]:
    with acting_for(tenant=tenant, user=user):
        can = ["stream", "send", "stop", "answer"]
        return {"token": support.token(user, can=can, expires=TOKEN_LIFETIME)}


@api.get("/api/config")
def config() -> dict[str, str]:
    return {"url": os.environ.get("PUBLIC_API_URL", "http://127.0.0.1:8080")}


api.mount("/", StaticFiles(directory=Path(__file__).parent / "dist", html=True))
